import contextlib
import json
import urllib.request

import psycopg2

HOSTS = [f"db-{n}.peers" for n in range(5)]


def query(hosts, statement, *values):
    # No statement timeout: a commit that is cancelled while it waits for the standby reports success.
    server = psycopg2.connect(
        host=",".join(hosts), user="postgres", target_session_attrs="any" if len(hosts) == 1 else "read-write",
        connect_timeout=2, tcp_user_timeout=5000, keepalives_idle=1, keepalives_interval=1, keepalives_count=5)
    with contextlib.closing(server):
        server.autocommit = True
        cursor = server.cursor()
        cursor.execute(statement, values)
        return cursor.fetchall()


def write(key):
    query(HOSTS, "CREATE TABLE IF NOT EXISTS writes (name text); INSERT INTO writes VALUES (%s) RETURNING name", key)


def read():
    return [name for (name,) in query(HOSTS, "SELECT name FROM writes")]


def leadership(host):
    return None if query([host], "SELECT pg_is_in_recovery()")[0][0] else host


def members(host):
    cluster = json.load(urllib.request.urlopen(f"http://{host}:8008/cluster"))["members"]
    return sum(it["state"] == "running" and it.get("timeline") == cluster[0].get("timeline") for it in cluster)
