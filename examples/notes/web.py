"""Lists all notes, and stores the body of each POST as a new one."""

import os
from contextlib import closing
from wsgiref.simple_server import make_server

import psycopg2


def sql(statement, *values):
    with closing(psycopg2.connect("")) as connection, connection, connection.cursor() as cursor:
        cursor.execute(statement, values)
        return cursor.fetchall() if cursor.description else []


def notes(request, respond):
    if request["REQUEST_METHOD"] == "POST":
        text = request["wsgi.input"].read(int(request["CONTENT_LENGTH"])).decode()
        sql("INSERT INTO notes (text) VALUES (%s)", text)
    rows = sql("SELECT text FROM notes ORDER BY id")
    respond("200 OK", [("Content-Type", "text/plain; charset=utf-8")])
    return ["".join(text + "\n" for (text,) in rows).encode()]


make_server(os.environ["ICEFIELD_ADDRESS"], int(os.environ["PORT_HTTP"]), notes).serve_forever()
