"""POST /orders/ID stores an order, GET /orders lists all IDs, and GET /version needs no database."""

import os
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psycopg2

from release import RELEASE


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path == "/version":
            self.respond(200, f"release {RELEASE}, key {os.environ['KEY']}")
        else:
            self.query("SELECT id FROM orders")

    def do_POST(self):
        self.query("INSERT INTO orders VALUES (%s) RETURNING id", int(self.path.removeprefix("/orders/")))

    def query(self, statement, *values):
        try:
            with closing(psycopg2.connect(connect_timeout=5)) as connection, connection, connection.cursor() as cursor:
                cursor.execute(statement, values)
                rows = cursor.fetchall()
        except psycopg2.Error as error:
            self.respond(500, str(error))
        else:
            # Only after the commit.
            self.respond(200, "\n".join(str(id) for (id,) in rows))

    def respond(self, status, text):
        body = text.encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_request(self, *_):
        pass


ThreadingHTTPServer((os.environ["ICEFIELD_ADDRESS"], int(os.environ["PORT_HTTP"])), Handler).serve_forever()
