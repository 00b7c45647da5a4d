"""A service that is slow to start, and sheds load beyond its capacity."""

import os, socket, sys, time

RATE, BURST = 10, 3

time.sleep(float(sys.argv[1]))
server = socket.create_server((os.environ["ICEFIELD_ADDRESS"], int(os.environ["PORT_HTTP"])))
counts, room, last = {200: 0, 503: 0}, BURST, time.monotonic()
while True:
    with server.accept()[0] as client:
        try:
            client.settimeout(1)
            request, status, body = client.recv(4096), 200, ""
            if request.startswith(b"GET /metrics"):
                body = "# TYPE http_request_duration_seconds histogram\n" + "".join(
                    f'http_request_duration_seconds_bucket{{code="{code}",le="+Inf"}} {count}\n'
                    f'http_request_duration_seconds_count{{code="{code}"}} {count}\n'
                    for code, count in counts.items()
                )
            elif request:
                now = time.monotonic()
                room, last = min(BURST, room + (now - last) * RATE), now
                status, room = (200, room - 1) if room >= 1 else (503, room)
                counts[status] += 1
            client.sendall(f"HTTP/1.0 {status} -\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
        except OSError:
            pass  # A TCP health check disconnects without sending a request.
