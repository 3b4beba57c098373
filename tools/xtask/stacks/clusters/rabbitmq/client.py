import base64
import json
import urllib.request

import pika

HOSTS = [f"db-{n}.peers" for n in range(5)]


def connect():
    return pika.BlockingConnection(pika.ConnectionParameters("amqp", heartbeat=4, socket_timeout=2))


def declare(channel):
    return channel.queue_declare("writes", durable=True, arguments={"x-queue-type": "quorum"})


def get(host, path):
    login = {"Authorization": "Basic " + base64.b64encode(b"guest:guest").decode()}
    return json.load(urllib.request.urlopen(urllib.request.Request(f"http://{host}:15672/api/{path}", headers=login)))


def write(key):
    # A quorum queue gets its members when it is declared, so that waits for the first three.
    if not write.has_queue and members(HOSTS[0]) < 3:
        raise OSError("the cluster is not complete")
    with connect() as server:
        channel = server.channel()
        declare(channel)
        write.has_queue = True
        channel.confirm_delivery()
        channel.basic_publish("", "writes", key, pika.BasicProperties(delivery_mode=2), mandatory=True)


write.has_queue = False


def read():
    """Without acknowledgements, the messages return to the queue."""
    with connect() as server:
        channel = server.channel()
        count = declare(channel).method.message_count
        return [body.decode() for _, (_, _, body) in zip(range(count), channel.consume("writes"))]


def leadership(host):
    """Every member takes writes. A cluster gets its ID when it is founded."""
    return get(host, "global-parameters/internal_cluster_id")["value"]


def members(host):
    return sum(node["running"] for node in get(host, "nodes?columns=running"))
