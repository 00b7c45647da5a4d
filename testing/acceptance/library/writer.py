"""Inserts the current time in milliseconds, over and over, and appends each acknowledged one to a file."""

import os
import time

import psycopg2

with open(os.environ["VOLUME_DATA"] + "/acknowledged", "a", buffering=1) as acknowledged:
    while True:
        try:
            # A destroyed machine resets no connections. docs/library.md recommends these settings.
            timeouts = "?connect_timeout=5&keepalives_idle=5&keepalives_interval=2&tcp_user_timeout=10000"
            connection = psycopg2.connect(os.environ["DATABASE_URL"] + timeouts)
            connection.autocommit = True
            cursor = connection.cursor()
            cursor.execute("CREATE TABLE IF NOT EXISTS writes (id bigint PRIMARY KEY)")
            while True:
                now = time.time_ns() // 1_000_000
                cursor.execute("INSERT INTO writes VALUES (%s)", [now])
                print(now, file=acknowledged)
                time.sleep(0.02)
        except psycopg2.Error as error:
            print(error, flush=True)
            time.sleep(0.5)
