"""Runs after a cluster's client.py, in a pod beside the cluster.

client.py defines these. Each may raise an exception while a member is away.

- write(key): returns once the program has promised to keep the key.
- read(): all keys.
- leadership(host): what this member takes writes as, or None. Two different answers are a split.
- members(host): how many working members this one counts.
"""

import itertools
import socket
import sys
import threading
import time


def attempt(function, *arguments):
    try:
        return function(*arguments)
    except Exception as error:
        print(f"{function.__name__}{arguments}: {error!r}", file=sys.stderr)
        return None


def watch_leaders():
    while True:
        # A handover between two questions is no split, so the same two must answer three times.
        rounds = []
        for _ in range(3):
            rounds.append({attempt(leadership, host) for host in HOSTS} - {None})
            if len(rounds[-1]) < 2:
                break
        else:
            if len(set.intersection(*rounds)) > 1:
                sys.stdout.write(f"split {sorted(rounds[0])}\n")
        time.sleep(0.5)


def write_forever(prefix):
    threading.Thread(target=watch_leaders, daemon=True).start()
    for number in itertools.count():
        key = f"{prefix}-{number}"
        if attempt(lambda: write(key) or True):
            sys.stdout.write(f"ack {key}\n")
        time.sleep(0.2)


socket.setdefaulttimeout(5)
command, argument = sys.argv[1:]
if command == "write":
    write_forever(argument)
hosts = HOSTS[:int(argument)]
if command == "leader":
    print(next(ordinal for ordinal, host in enumerate(hosts) if leadership(host)))
    sys.exit()
counts, leaders = [members(host) for host in hosts], {leadership(host) for host in hosts} - {None}
if set(counts) != {len(hosts)} or len(leaders) != 1:
    sys.exit(f"the members count {counts}, and the leaders are {sorted(leaders)}")
print(*read(), sep="\n")
