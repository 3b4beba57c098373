import pymysql

HOSTS = [f"db-{n}.peers" for n in range(5)]


def query(host, *statement):
    with pymysql.connect(host=host, user="app", autocommit=True, connect_timeout=2, read_timeout=10) as server:
        cursor = server.cursor()
        cursor.execute(*statement)
        return cursor.fetchall()


def status(host):
    return dict(query(host, "SHOW STATUS LIKE 'wsrep_cluster%'"))


def write(key):
    query("mysql", "INSERT INTO app.writes VALUES (%s)", [key])


def read():
    return [name for (name,) in query("mysql", "SELECT name FROM app.writes")]


def leadership(host):
    """Every member of the primary component takes writes."""
    own = status(host)
    return own["wsrep_cluster_state_uuid"] if own["wsrep_cluster_status"] == "Primary" else None


def members(host):
    return int(status(host)["wsrep_cluster_size"])
