"""A service for the tests of gateways. It tells what it has received, and misbehaves on request."""

import http.server, json, os, socket, socketserver, sys, threading, time

NAME, ADDRESS = sys.argv[1], os.environ["ICEFIELD_ADDRESS"]


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def body(self):
        if self.headers.get("Transfer-Encoding") != "chunked":
            return self.rfile.read(int(self.headers.get("Content-Length", 0)))
        body = b""
        while size := int(self.rfile.readline(), 16):
            body += self.rfile.read(size + 2)[:-2]
        self.rfile.readline()
        return body

    def answer(self, status, text, kind="application/json", more=""):
        head = f"HTTP/1.1 {status} -\r\nServer: python\r\nContent-Type: {kind}\r\nContent-Length: {len(text)}\r\n{more}\r\n"
        self.wfile.write((head + ("" if self.command == "HEAD" else text)).encode())

    def do_GET(self):
        if self.path == "/unread":
            return self.answer(200, "")
        if self.path == "/busy":
            time.sleep(75)
            # The upload is larger than this replica's memory limit.
            size = int(self.headers["Content-Length"])
            received = sum(len(self.rfile.read(min(65536, size - offset))) for offset in range(0, size, 65536))
            return self.answer(200, json.dumps({"body": received}))
        body = self.body()
        if self.path == "/garbage":
            self.wfile.write(b"\x00\x01 no HTTP\r\n\r\n")
            self.close_connection = True
        elif self.path == "/late-body":
            self.answer(200, "x" * 45)
            time.sleep(1)
            self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 7\r\n\r\nforeign")
        elif self.path == "/coded":
            self.wfile.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n")
        elif self.path == "/bad-chunk":
            self.wfile.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\na\r\nno size\r\n")
        elif self.path == "/once":
            # The connection ends at its next request, as if a timeout had just run out.
            time.sleep(0.5)
            self.answer(200, "")
            self.close_connection = self.rfile.readline() is not None
        elif self.path == "/slow":
            print("a slow request has arrived", flush=True)
            time.sleep(30)
        elif self.path in ["/node", "/sick-at-the-edge"]:
            node = os.environ["ICEFIELD_NODE"]
            self.answer(500 if self.path != "/node" and node == "edge" else 200, node, "text/plain")
        elif self.path == "/large":
            self.answer(200, "x" * (1 << 20), "text/plain")
        elif self.path == "/text":
            self.answer(200, "ice " * 50_000, "text/plain")
        elif self.path == "/events":
            self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\ndata: first\n\n")
            time.sleep(600)
        elif self.path == "/socket":
            self.wfile.write(f"HTTP/1.1 101 -\r\nConnection: upgrade\r\nUpgrade: {self.headers['Upgrade']}\r\n\r\n".encode())
            for line in self.rfile:
                self.wfile.write(line.upper())
        elif self.path == "/check" and self.headers.get("Cookie") == "session=anna":
            self.answer(200, "", more="X-User: anna\r\n")
        elif self.path == "/check":
            self.answer(302, "", more=f"Location: /login?next={self.headers['X-Forwarded-Uri']}\r\n")
        else:
            headers = {name.lower(): value for name, value in self.headers.items()}
            self.answer(200, json.dumps({"name": NAME, "path": self.path, "headers": headers, "body": len(body)}))

    do_POST = do_HEAD = do_GET

    def log_message(self, *_):
        pass


class Server(http.server.ThreadingHTTPServer):
    request_queue_size = 256

    def server_bind(self):
        socketserver.TCPServer.server_bind(self)

    def handle_error(self, *_):
        pass


def echo_packets():
    own = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    own.bind((ADDRESS, int(os.environ["PORT_HTTP"])))
    while True:
        packet, sender = own.recvfrom(65536)
        own.sendto(packet.upper(), sender)


threading.Thread(target=echo_packets, daemon=True).start()
Server((ADDRESS, int(os.environ["PORT_HTTP"])), Handler).serve_forever()
