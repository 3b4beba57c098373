"""Inserts numbered rows through any of the given addresses until standard input ends.

Prints each acknowledged number, and at last a JSON object that says how many of them are missing.
"""

import itertools
import json
import select
import sys
import time

import psycopg2

hosts = itertools.cycle(sys.argv[1:])


def connect():
    # No statement timeout: a commit that is cancelled while it waits for the standby reports success.
    while True:
        try:
            connection = psycopg2.connect(
                host=next(hosts), user="postgres", target_session_attrs="read-write", connect_timeout=2,
                tcp_user_timeout=5000, keepalives_idle=1, keepalives_interval=1, keepalives_count=5)
            connection.autocommit = True
            cursor = connection.cursor()
            cursor.execute("CREATE TABLE IF NOT EXISTS writes (n integer PRIMARY KEY)")
            return cursor
        except psycopg2.Error:
            time.sleep(0.2)


cursor = connect()
acknowledged, last, longest_gap = set(), time.monotonic(), 0
for number in itertools.count():
    if select.select([sys.stdin], [], [], 0.05)[0]:
        break
    try:
        cursor.execute("INSERT INTO writes VALUES (%s)", [number])
    except psycopg2.Error:
        cursor = connect()
        continue
    acknowledged.add(number)
    print(number)
    now = time.monotonic()
    last, longest_gap = now, max(longest_gap, now - last)

cursor = connect()
cursor.execute("SELECT n FROM writes")
lost = acknowledged - {n for (n,) in cursor}
print(json.dumps({"acknowledged": len(acknowledged), "lost": len(lost), "longest_gap_s": longest_gap}))
