"""A load generator that sends the same traffic to several services: low at night, with a midday peak."""

import itertools, json, os, socket, sys, time

DAY, SERVICES = float(sys.argv[1]), sys.argv[2:]
NIGHT, RUSH = 8, 56


def rate(hour):
    """Returns the requests a second. The rush builds up from 11:00 to 12:00, and fades from 16:00 to 18:00."""
    return NIGHT + (RUSH - NIGHT) * max(0, min(1, hour - 11, (18 - hour) / 2))


def visit(service, turn):
    with open(f"{os.environ['ICEFIELD_ENDPOINTS']}/{service}.json") as file:
        replicas = json.load(file)
    if replicas:
        replica = replicas[turn % len(replicas)]
        with socket.create_connection((replica["address"], replica["ports"]["http"]), 1) as connection:
            connection.sendall(b"GET / HTTP/1.0\r\n\r\n")
            connection.recv(4096)


start = due = time.monotonic()
for turn in itertools.count():
    for service in SERVICES:
        try:
            visit(service, turn)
        except OSError as error:
            print(service, error, flush=True)
    due = max(due + 1 / rate((due - start) % DAY / DAY * 24), time.monotonic() - 0.2)
    time.sleep(max(0, due - time.monotonic()))
