"""A service for the tests of the mesh. It makes the calls that it is told to, and answers with what it has got."""

import http.client, http.server, json, os, socket, socketserver


def call(to, method="GET", path="/", times=1, headers={}, at=None, line=None, opened=None):
    """Calls the first replica of a service, or the address `at`. Returns each status with its answer; 0 for a failure.

    With `line`, it sends that and reads to the end: after closing its half, or after creating the file `opened`."""
    if not at:
        with open(f"{os.environ['ICEFIELD_ENDPOINTS']}/{to}.json") as file:
            at = [[one["address"], *one["ports"].values()] for one in json.load(file)][0]
    answers = []
    for _ in range(times):
        try:
            if line:
                with socket.create_connection(at, 30) as stream:
                    stream.sendall(line.encode())
                    if opened:
                        stream.recv(1, socket.MSG_PEEK)
                        open(opened, "w").close()
                    else:
                        stream.shutdown(socket.SHUT_WR)
                    answers.append([1, b"".join(iter(lambda: stream.recv(4096), b"")).decode()])
                continue
            connection = http.client.HTTPConnection(*at, timeout=10)
            connection.request(method, path, "a secret order" if method == "POST" else None, headers)
            answer = connection.getresponse()
            answers.append([answer.status, answer.read().decode()[:10_000]])
        except (OSError, http.client.HTTPException) as error:
            answers.append([0, repr(error)])
    return answers


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        order = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        try:
            answers = call(**order)
        except IndexError:
            answers = [[0, "no endpoints"]]
        self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n" + json.dumps(answers).encode())


socketserver.ThreadingTCPServer.allow_reuse_address = True
socketserver.ThreadingTCPServer((os.environ["ICEFIELD_ADDRESS"], int(os.environ["PORT_ORDERS"])), Handler).serve_forever()
