"""A password-protected single-file database: runs SQL statements and returns their rows."""

import os
import sqlite3
import threading

from common import serve

lock = threading.Lock()
path = os.path.join(os.environ["VOLUME_DATA"], "store.db")
# Autocommit: each statement is durable before the response is sent.
database = sqlite3.connect(path, check_same_thread=False, isolation_level=None)
database.row_factory = sqlite3.Row


def handle(method, path, body):
    if method != "POST" or path != "/sql":
        return 404, {"error": "no such thing"}
    try:
        with lock:
            rows = database.execute(body["statement"], body["values"]).fetchall()
    except sqlite3.Error as problem:
        return 400, {"error": str(problem)}
    return 200, [dict(row) for row in rows]


serve(handle, password=os.environ["STORE_PASSWORD"])
