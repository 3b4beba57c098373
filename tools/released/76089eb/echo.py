"""An echo server, and a client that counts its lost requests until the file `serving` is gone."""

import json
import socket
import sys
import threading
import time
from pathlib import Path

PORT = 9000
# Large enough for several packets, so that the overlay spreads the flow.
REQUEST = bytes(range(256)) * 256
# A request that takes longer counts as lost.
PATIENCE_S = 30


def echo(connection: socket.socket) -> None:
    with connection:
        while data := connection.recv(len(REQUEST)):
            connection.sendall(data)


def serve() -> None:
    with socket.create_server(("", PORT)) as listener:
        while True:
            threading.Thread(target=echo, args=(listener.accept()[0],), daemon=True).start()


def request(connection: socket.socket) -> None:
    connection.sendall(REQUEST)
    with connection.makefile("rb") as answer:
        if answer.read(len(REQUEST)) != REQUEST:
            raise ConnectionError("the answer is cut short or altered")


def ask(address: str, name: str) -> None:
    def connect() -> socket.socket:
        return socket.create_connection((address, PORT), PATIENCE_S)

    established = None
    while established is None and Path("serving").exists():
        try:
            established = connect()
        except OSError:
            time.sleep(0.2)
    requests, errors, longest = 0, [], 0.0
    while established is not None and Path("serving").exists():
        began = time.monotonic()
        requests += 2
        try:
            request(established)
        except OSError as error:
            errors.append(f"{time.strftime('%T')}, established: {error}")
            established = connect()
        try:
            with connect() as new:
                request(new)
            Path(f"answered.{name}").touch()
        except OSError as error:
            errors.append(f"{time.strftime('%T')}, new: {error}")
        longest = max(longest, time.monotonic() - began)
        time.sleep(0.05)
    print(json.dumps({"requests": requests, "lost": len(errors), "longest_s": round(longest, 2), "errors": errors[:3]}))


if sys.argv[1] == "serve":
    serve()
else:
    ask(*sys.argv[2:])
