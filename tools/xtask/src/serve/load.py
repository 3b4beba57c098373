"""50 clients follow logs while 10 deploy. Prints the errors and the service's peak memory as JSON.

Usage: TOKEN=... load.py URL PID
"""

import json
import os
import sys
import threading
import time
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPResponse

FOLLOWERS = 50
DEPLOYERS = 10
ROUNDS = 3
MEMORY_MIB_MAX = 128
URL, PID = sys.argv[1:]

errors: list[str] = []
deployed = threading.Event()


def call(path: str, body: str | None = None) -> HTTPResponse:
    headers = {"Authorization": f"Bearer {os.environ['TOKEN']}"}
    request = urllib.request.Request(f"{URL}/api/v1/projects/{path}", body.encode() if body else None, headers)
    try:
        return urllib.request.urlopen(request, timeout=900)
    except urllib.error.HTTPError as error:
        raise OSError(f"{path}: {error.code} {error.read().decode()}") from None


def deploy(project: int, version: int) -> None:
    service = f"image: hello, environment: {{V: '{version}'}}, deploy: {{update_config: {{monitor: 1s}}}}"
    with call(f"p{project}/deploy?wait=600", f"services: {{web: {{{service}}}}}") as answer:
        status = json.load(answer)
    if (status["state"], status["revision"]) != ("succeeded", version):
        raise OSError(f"p{project}, version {version}: {status}")


def keep_deploying(project: int) -> None:
    for version in range(2, 2 + ROUNDS):
        try:
            deploy(project, version)
        except OSError as error:
            errors.append(str(error))


def follow(project: int, connected: threading.Semaphore, lines: list[bytes]) -> None:
    try:
        with call(f"p{project}/logs?follow=3600") as answer:
            connected.release()
            for line in answer:
                lines.append(line)
        errors.append("a stream has ended early")
    except Exception as error:
        errors.append(repr(error))
        connected.release()


def main() -> None:
    logs: list[list[bytes]] = [[] for _ in range(FOLLOWERS)]
    connected = threading.Semaphore(0)
    with ThreadPoolExecutor(DEPLOYERS) as pool:
        list(pool.map(lambda project: deploy(project, 1), range(DEPLOYERS)))
        for number, lines in enumerate(logs):
            threading.Thread(target=follow, args=(number % DEPLOYERS, connected, lines), daemon=True).start()
        for _ in logs:
            connected.acquire()
        list(pool.map(keep_deploying, range(DEPLOYERS)))
    # The pod of each version writes one line at its start.
    deadline = time.monotonic() + 60
    while min(map(len, logs)) <= ROUNDS and time.monotonic() < deadline:
        time.sleep(0.5)
    errors.extend(f"a follower got only {lines}" for lines in logs if len(lines) <= ROUNDS)
    errors.extend(line.decode() for lines in logs for line in lines if line.startswith(b"quelea:"))

    with open(f"/proc/{PID}/status") as status:
        peak_mib = next(int(line.split()[1]) / 1024 for line in status if line.startswith("VmHWM"))
    print(*errors, sep="\n", file=sys.stderr)
    for metric, value, unit, goal in [("errors", len(errors), "", 0), ("peak_memory", peak_mib, "MiB", MEMORY_MIB_MAX)]:
        print(json.dumps({"bench": "serve", "metric": metric, "value": value, "unit": unit, "goal": goal, "pass": value <= goal}))
    sys.exit(bool(errors) or peak_mib > MEMORY_MIB_MAX)


main()
