import random

import redis

HOSTS = [f"db-{n}.peers" for n in range(5)]


def connect(host):
    return redis.Redis(host, socket_timeout=2, decode_responses=True)


def nodes(host):
    return connect(host).execute_command("CLUSTER NODES").values()


def write(key):
    """Redis promises nothing for a write that a replica lacks."""
    server = connect(random.choice(HOSTS))
    try:
        server.exists(key)
    except redis.ResponseError as moved:
        server = connect(str(moved).split()[-1].split(":")[0])
    steps = server.pipeline(transaction=False).set(key, 1).info("replication")
    _, state = steps.execute()
    replicas = state["connected_slaves"]
    if server.execute_command("WAIT", replicas, 1000) < replicas:
        raise OSError("a replica lacks it")


def read():
    servers = [connect(host) for host in HOSTS[:members(HOSTS[0])]]
    return [key for it in servers if it.info("replication")["role"] == "master" for key in it.keys()]


def leadership(host):
    """That of slot 0, which has the empty key."""
    try:
        connect(host).delete("")
    except redis.ResponseError:
        return None
    return host


def members(host):
    return sum(node["connected"] and "fail" not in node["flags"] for node in nodes(host))
