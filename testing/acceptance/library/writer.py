"""Inserts the current time in milliseconds, over and over, and appends each acknowledged one to a file.

It reconnects often. A connection that lacks the last acknowledged write has reached another database, and is noted in the file `lost`.
"""

import os
import time
from contextlib import closing

import psycopg2

# A destroyed machine resets no connections. docs/library.md recommends these settings.
TIMEOUTS = "?connect_timeout=5&keepalives_idle=5&keepalives_interval=2&tcp_user_timeout=10000"

os.chdir(os.environ["VOLUME_DATA"])
last = None
with open("acknowledged", "a", buffering=1) as acknowledged, open("lost", "a", buffering=1) as lost:
    while True:
        try:
            with closing(psycopg2.connect(os.environ["DATABASE_URL"] + TIMEOUTS)) as connection:
                connection.autocommit = True
                cursor = connection.cursor()
                cursor.execute("CREATE TABLE IF NOT EXISTS writes (id bigint PRIMARY KEY)")
                cursor.execute("SELECT FROM writes WHERE id = %s", [last])
                if last and cursor.rowcount == 0:
                    print(last, file=lost)
                for _ in range(20):
                    now = time.time_ns() // 1_000_000
                    cursor.execute("INSERT INTO writes VALUES (%s)", [now])
                    print(now, file=acknowledged)
                    last = now
                    time.sleep(0.05)
        except psycopg2.Error as error:
            print(error, flush=True)
            time.sleep(0.2)
