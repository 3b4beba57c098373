"""Eight clients send the costliest uploads at once, while another plans, deploys and scales in their project.

Prints the peak memory of the service with its children, and the other client's failed requests, as JSON.

Usage: TOKENS="OTHER COSTLY..." uploads.py URL PID
"""

import json
import os
import sys
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

MEMORY_MIB_MAX = 1024
ANSWER_BYTES_MAX = 1 << 20
URL, PID = sys.argv[1:]
OTHER, *COSTLY = os.environ["TOKENS"].split()
SMALL = "services:\n  web:\n    image: hello\n    deploy: {update_config: {monitor: 1s}}\n"
POD = "apiVersion: v1\nkind: Pod\nmetadata: {name: p%d}\nspec: {containers: [{name: c, image: hello}]}\n---\n"
SPEC = "app = 'a%d'\ncontainer = [{name = 'c', image = 'hello'}]\n---\n"

done = threading.Event()


def numbered(line: str, count: int) -> str:
    return "".join(line % number for number in range(count))


def uploads() -> Iterator[tuple[str, str, str]]:
    """Each with its name and its route. The valid ones are only planned."""
    yield "values", "deploy", SMALL + "    x-list: [" + "1," * 3_900_000 + "]\n    image: twice\n"
    yield "long name", "deploy", f"services:\n  ? {'a' * 500_000}\n  :\n    image: absent\n" + numbered("    k%d: x\n", 8000)
    yield "labels", "deploy", SMALL + "    labels:\n" + numbered("      l%d: x\n", 400_000)
    yield "profiles", "deploy", json.dumps({"files": {"compose.yaml": SMALL}, "profiles": ["a"] * 1_600_000})
    yield "variables", "deploy", json.dumps({"files": {"compose.yaml": SMALL + f"    user: {'$A' * 60}"}, "env": {"A": "a" * 10**6}})
    yield "toml", "deploy", "app = [" + "1," * 4_000_000 + "]"
    yield "specs", "plan", numbered(SPEC, 10_000)
    yield "objects", "plan", numbered(POD, 10_000)


def call(token: str, path: str, body: str | None) -> tuple[int, bytes]:
    headers = {"Authorization": f"Bearer {token}"}
    if body and body.startswith("{"):
        headers["Content-Type"] = "application/json"
    request = urllib.request.Request(f"{URL}/api/v1/projects/shop{path}", body.encode() if body else None, headers)
    try:
        with urllib.request.urlopen(request, timeout=900) as answer:
            return answer.status, answer.read()
    except urllib.error.HTTPError as error:
        return error.code, error.read()
    except OSError as error:
        return 0, str(error).encode()


def memory_mib() -> float:
    """The proportional set sizes, so that the program's own pages count once."""
    pids, total_kib = [PID], 0
    for children in Path(f"/proc/{PID}/task").glob("*/children"):
        with suppress(OSError):
            pids += children.read_text().split()
    for pid in pids:
        with suppress(OSError):
            lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
            total_kib += sum(int(line.split()[1]) for line in lines if line.startswith("Pss:"))
    return total_kib / 1024


def peak_memory_mib() -> float:
    peak = 0.0
    while not done.wait(0.02):
        with suppress(OSError):
            peak = max(peak, memory_mib())
    return peak


def work() -> list[tuple[bool, float]]:
    """Returns, for each request of the other client, whether it has failed and how long it took."""
    results = []
    while not done.wait(0.5):
        for path, body in [("/plan", SMALL), ("/deploy", SMALL), ("/apps/web/scale", '{"replicas": 1}'), ("", None)]:
            start = time.monotonic()
            status, text = call(OTHER, path, body)
            results.append((status not in (200, 202), time.monotonic() - start))
            if results[-1][0]:
                print(f"the other client: {path}: {status} {text[:300]!r}", file=sys.stderr)
    return results


def is_answered(token: str, upload: tuple[str, str, str]) -> bool:
    name, route, body = upload
    status, text = call(token, f"/{route}", body)
    print(f"{name}: {status} {text[:160]!r}", file=sys.stderr)
    return status == 200 or (400 <= status < 500 and len(text) <= ANSWER_BYTES_MAX)


def main() -> None:
    call(OTHER, "/deploy?wait=120", SMALL)
    every = list(uploads())
    with ThreadPoolExecutor(len(COSTLY) + 2) as pool:
        peak, other = pool.submit(peak_memory_mib), pool.submit(work)
        # First each kind once, and then the one that takes most memory eight times.
        rounds = [list(pool.map(is_answered, COSTLY, kinds)) for kinds in (every, every[:1] * len(COSTLY))]
        done.set()
    figures = [
        ("uploads_peak_memory", round(peak.result()), "MiB", MEMORY_MIB_MAX),
        ("uploads_unanswered", sum(answers.count(False) for answers in rounds), "", 0),
        ("uploads_other_requests", len(other.result()), "", None),
        ("uploads_other_failed", sum(has_failed for has_failed, _ in other.result()), "", 0),
        ("uploads_other_slowest", round(max(seconds for _, seconds in other.result()), 1), "s", None),
    ]
    for metric, value, unit, goal in figures:
        is_met = None if goal is None else value <= goal
        print(json.dumps({"bench": "serve", "metric": metric, "value": value, "unit": unit, "goal": goal, "pass": is_met}))
    sys.exit(any(goal is not None and value > goal for _, value, _, goal in figures))


main()
