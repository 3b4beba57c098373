"""clients.py ADDRESS PORT STOP-FILE: makes a hundred requests a second, each on a new connection.

Prints how many were answered and how many failed, and the seconds between the beginnings of the first and the last slow or failed one.
"""

import json
import os
import socket
import sys
import threading
import time

ADDRESS, STOP = (sys.argv[1], int(sys.argv[2])), sys.argv[3]
SLOW_S = 0.9
results: list[tuple[float, float, bool]] = []


def request() -> None:
    began = time.monotonic()
    try:
        with socket.create_connection(ADDRESS, timeout=5, source_address=("10.9.0.1", 0)) as server:
            server.sendall(b"GET /healthz HTTP/1.0\r\n\r\n")
            is_answered = b" 200 " in server.recv(100)
    except OSError:
        is_answered = False
    results.append((began, time.monotonic() - began, is_answered))


threads = []
while not os.path.exists(STOP):
    threads.append(threading.Thread(target=request))
    threads[-1].start()
    time.sleep(0.01)
for thread in threads:
    thread.join()
late = [began for began, took, is_answered in results if took > SLOW_S or not is_answered]
answered = sum(is_answered for _, _, is_answered in results)
print(json.dumps({"answered": answered, "failed": len(results) - answered, "gap_s": round(max(late, default=0) - min(late, default=0), 2)}))
