"""The application of docs/vps.md. It counts its visits once it has a database. GET /release returns the file of that name."""

import os
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import psycopg2


def visit():
    if "DATABASE_URL" not in os.environ:
        return "hello\n"
    with closing(psycopg2.connect(os.environ["DATABASE_URL"])) as connection, connection, connection.cursor() as cursor:
        cursor.execute("CREATE SEQUENCE IF NOT EXISTS visits; SELECT nextval('visits')")
        return f"visit {cursor.fetchone()[0]}\n"


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        # The request by which a push checks the URL is no visit.
        is_visit = self.path != "/release" and "curl" in self.headers.get("User-Agent", "")
        body = (visit() if is_visit else Path("release").read_text()).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_GET


ThreadingHTTPServer(("", int(os.environ["PORT"])), Handler).serve_forever()
