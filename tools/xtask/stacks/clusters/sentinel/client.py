import redis
import redis.sentinel

HOSTS = [f"db-{n}.db-peers" for n in range(5)]


def master():
    return redis.sentinel.Sentinel([("db-sentinel", 26379)], socket_timeout=3).master_for("main")


def write_to(server, name, key):
    """Redis promises nothing for a write that a replica lacks."""
    steps = server.pipeline(transaction=False).sadd(name, key).info("replication")
    _, state, copies = steps.execute_command("WAIT", 1, 1000).execute()
    if copies < 1:
        raise OSError(f"no replica has it: {state}")


def write(key):
    write_to(master(), "keys", key)


def read():
    return [key.decode() for key in master().smembers("keys")]


def leadership(host):
    server = redis.Redis(host, socket_timeout=1)
    if server.info("replication")["role"] != "master":
        return None
    write_to(server, "probes", host)
    return host


def members(host):
    own = redis.Redis(host, socket_timeout=3).info("replication")
    if own["role"] != "master":
        own = redis.Redis(own["master_host"], socket_timeout=3).info("replication")
    return own["connected_slaves"] + 1
