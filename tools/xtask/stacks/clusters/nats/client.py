import base64
import json
import socket
import urllib.request
import uuid

HOSTS = [f"db-{n}.peers" for n in range(5)]


class Server:
    """As much of NATS' protocol as requests need."""

    def __init__(self):
        self.stream, self.inbox = socket.create_connection(("nats", 4222), 2).makefile("rwb"), uuid.uuid4().hex
        self.stream.write(b'CONNECT {"verbose":false}\r\n' + f"SUB {self.inbox} 1\r\n".encode())

    def request(self, subject, body=""):
        self.stream.write(f"PUB {subject} {self.inbox} {len(body)}\r\n{body}\r\n".encode())
        self.stream.flush()
        next(line for line in self.stream if line.startswith(b"MSG "))
        answer = json.loads(self.stream.readline())
        if "error" in answer:
            raise OSError(answer["error"])
        return answer


def get(host, path):
    return json.load(urllib.request.urlopen(f"http://{host}:8222/{path}", timeout=2))


def write(key):
    server = Server()
    if not write.has_stream:
        server.request("$JS.API.STREAM.CREATE.writes", json.dumps({"name": "writes", "num_replicas": 3}))
        write.has_stream = True
    server.request("writes", key)


write.has_stream = False


def read():
    server = Server()
    count = server.request("$JS.API.STREAM.INFO.writes")["state"]["last_seq"]
    answers = [server.request("$JS.API.STREAM.MSG.GET.writes", json.dumps({"seq": n + 1})) for n in range(count)]
    return [base64.b64decode(answer["message"]["data"]).decode() for answer in answers]


def leadership(host):
    return host if host.startswith(get(host, "jsz")["meta_cluster"].get("leader", "none") + ".") else None


def members(host):
    return len({route["remote_id"] for route in get(host, "routez")["routes"]}) + 1
