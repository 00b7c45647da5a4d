"""Shared helpers: a JSON server with metrics, service discovery, and a client for the store."""

import hmac
import json
import os
import random
import threading
import time
import urllib.error
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


def endpoints(service):
    """The base URLs of a service's healthy replicas. Icefield updates the file, so it is read each time."""
    path = os.path.join(os.environ["ICEFIELD_ENDPOINTS"], service + ".json")
    with open(path, encoding="utf-8") as file:
        return ["http://%s:%d" % (e["address"], e["ports"]["http"]) for e in json.load(file)]


def call(service, path, body=None, password=None):
    """Sends a request to one replica of a service, and fails over to the others."""
    urls = endpoints(service)
    random.shuffle(urls)
    headers = {"Authorization": "Bearer " + password} if password else {}
    data = None if body is None else json.dumps(body).encode()
    error = OSError("no healthy replica of " + service)
    for url in urls:
        request = urllib.request.Request(url + path, data=data, headers=headers)
        try:
            with urllib.request.urlopen(request, timeout=10) as answer:
                return json.load(answer)
        except urllib.error.HTTPError as refusal:
            text = refusal.read().decode().strip()
            error = OSError("%s answers %d: %s" % (service, refusal.code, json.loads(text)["error"] if text.startswith("{") else text))
        except OSError as problem:
            error = problem
    raise error


def sql(statement, *values):
    """Runs an SQL statement on the store and returns its rows."""
    return call("store", "/sql", {"statement": statement, "values": values}, password=os.environ["STORE_PASSWORD"])


class Durations:
    """A Prometheus histogram of requests by status. A real app would use a client library."""

    BOUNDS = [0.005, 0.01, 0.025, 0.05, 0.1, 0.3, 1, 3, float("inf")]

    def __init__(self):
        self.lock = threading.Lock()
        self.by_status = {}

    def add(self, status, seconds):
        with self.lock:
            counts, total = self.by_status.get(status, ([0] * len(self.BOUNDS), 0))
            self.by_status[status] = [count + (seconds <= bound) for count, bound in zip(counts, self.BOUNDS)], total + seconds

    def text(self):
        name = "http_request_duration_seconds"
        lines = [f"# TYPE {name} histogram"]
        # Initialize the series, so that Prometheus also counts its first request.
        empty = {status: ([0] * len(self.BOUNDS), 0) for status in (200, 500)}
        for status, (counts, total) in (empty | self.by_status).items():
            for bound, count in zip(self.BOUNDS[:-1] + ["+Inf"], counts):
                lines.append(f'{name}_bucket{{code="{status}",le="{bound}"}} {count}')
            lines += [f'{name}_sum{{code="{status}"}} {total}', f'{name}_count{{code="{status}"}} {counts[-1]}']
        return "\n".join(lines) + "\n"


def serve(handle, password=None):
    """Serves `handle(method, path, body) -> (status, value)` on this replica's address and port, for ever; if there is a
    password, only for who shows it."""

    durations = Durations()

    class Handler(BaseHTTPRequestHandler):
        def answer(self):
            if self.path in ("/health", "/metrics"):
                return self.send(200, "text/plain; version=0.0.4", durations.text() if self.path == "/metrics" else "ok")
            start = time.monotonic()
            length = int(self.headers.get("Content-Length", 0))
            body = json.loads(self.rfile.read(length)) if length else None
            shown = self.headers.get("Authorization", "")
            try:
                if password and not hmac.compare_digest(shown, "Bearer " + password):
                    status, value = 401, {"error": "that is not the password"}
                else:
                    status, value = handle(self.command, self.path, body)
            except Exception as problem:
                status, value = 500, {"error": str(problem)}
            durations.add(status, time.monotonic() - start)
            # Workers poll for orders several times a second.
            if status >= 400 or self.path not in ("/take", "/sql"):
                print(self.command, self.path, status, *([value["error"]] if status >= 400 else []), flush=True)
            if isinstance(value, str) and value.startswith("<"):
                return self.send(status, "text/html; charset=utf-8", value)
            self.send(status, "application/json", json.dumps(value))

        def send(self, status, kind, text):
            data = text.encode()
            self.send_response(status)
            self.send_header("Content-Type", kind)
            self.send_header("Content-Length", str(len(data)))
            self.end_headers()
            self.wfile.write(data)

        do_GET = do_POST = answer

        def log_message(self, *arguments):
            pass

    address = (os.environ["ICEFIELD_ADDRESS"], int(os.environ["PORT_HTTP"]))
    ThreadingHTTPServer(address, Handler).serve_forever()
