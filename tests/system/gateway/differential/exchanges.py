"""Runs each exchange along each path, and prints what happened as JSON.

Usage: exchanges.py quick|slow HTTP_ADDRESS[,GRPC_ADDRESS]...
"""

import concurrent.futures, http.client, json, os, queue, select, socket, subprocess, sys, tempfile, time
import grpc

TIMEOUT = 30
CDN_ADDRESS = "127.7.7.7"
EXCHANGES = {"quick": [], "slow": []}


def exchange(name, direct, suite="quick"):
    """Registers a function from a path to an outcome. `direct` is the outcome without a proxy."""
    return lambda run: EXCHANGES[suite].append((name, direct, run))


class Path:
    def __init__(self, argument):
        addresses = argument.split(",")
        self.http = addresses[0]
        self.grpc = addresses[-1]

    def send(self, text, source=""):
        stream = socket.create_connection(self.http.split(":"), TIMEOUT, (source, 0))
        stream.sendall(text.encode("latin-1"))
        return stream

    def curl(self, target, *options):
        command = ["curl", "-qsg", "--noproxy", "*", "-m", str(TIMEOUT), *options, f"http://{self.http}{target}"]
        return subprocess.run(command, capture_output=True, text=True).stdout

    def channel(self):
        return grpc.insecure_channel(self.grpc, [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)])


def request(start="GET /", *headers, body=""):
    return "\r\n".join([f"{start} HTTP/1.1", "Host: a.test", *headers, "", body])


def parse(stream):
    response = http.client.HTTPResponse(stream)
    response.begin()
    return response


def read_until(stream, end):
    """Reads until `end` has arrived, or the connection is closed."""
    text = ""
    while end not in text and (data := stream.recv(1 << 16)):
        text += data.decode("latin-1")
    return text


def wait_for_file(name):
    deadline = time.monotonic() + TIMEOUT
    while not os.path.exists(name):
        if time.monotonic() > deadline:
            raise TimeoutError()
        time.sleep(0.01)


def classify(text, unchanged, changes):
    fold = str if "respelled" in changes else str.lower
    return next((outcome for outcome, part in {"passes": unchanged, **changes}.items() if fold(part) in fold(text)), "removed")


def sent(name, text, unchanged, source="", **changes):
    """Looks for `unchanged`, or else one of `changes`, in the request as the service receives it."""

    @exchange(name, "passes")
    def _(path):
        response = parse(path.send(text, source))
        return classify(response.read().decode("latin-1"), unchanged, changes) if response.status == 200 else str(response.status)


def target(name, text, **changes):
    sent(name, request(f"GET {text}"), f"GET {text} ", **changes)


def header(name, line, **more):
    sent(name, request("GET /", line), f"\n{line}\r", **more)


def received(name, reply, unchanged, start="GET /", headers=(), **changes):
    """Looks for `unchanged`, or else one of `changes`, in the response as the client receives it."""
    reply = f"HTTP/1.1 {reply}".replace("200 OK\r\n", "200 OK\r\nConnection: close\r\n")

    @exchange(name, "passes")
    def _(path):
        text = read_until(path.send(request(start, f"Reply: {reply.encode('latin-1').hex()}", "Connection: close", *headers)), "\0")
        return "502" if text.startswith("HTTP/1.1 502") else classify(text, unchanged, changes)


def upgrade(name, protocol, start="GET /", body=""):
    @exchange(name, "101")
    def _(path):
        headers = ["Connection: keep-alive, Upgrade", f"Upgrade: {protocol}", "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ=="]
        stream = path.send(request(start, *headers, f"Content-Length: {len(body)}", body=body))
        head = read_until(stream, "\r\n\r\n")
        if not head.startswith("HTTP/1.1 101"):
            return "ignored" if head.startswith("HTTP/1.1 200") else head[9:12]
        stream.sendall(b"GET /<> \r\n")
        return "101" if read_until(stream, "\n") == f"{body}GET /<> \r\n" and protocol.lower() in head.lower() else "corrupted"


# Request targets and methods (RFC 9110, 7.7 and 9).
target("escapes in a path", "/a%2Fb%20c/%7e%25")
target("empty segments and parameters", "//a//b;c=d/")
target("an empty query", "/a?")
target("brackets and stray `%` in a query", "/?a[]={b}|c^&d=100%;e")
target("UTF-8 in a query", "/?q=\xc3\xa4")
target("a long query", "/?" + "q" * 12_000)
target('`"`, `<` or `>` in a query', '/?q=up{job="web"}>0', escaped="/?q=up{job=%22web%22}%3E0 ")
target("Latin-1 in a query", "/?q=\xe4", escaped="/?q=%E4 ")
target("`..` in a path", "/a/../b")
target("an absolute URL as the target", "http://a.test/b", shortened="GET /b ")
sent("an extension method", request("PROPFIND /", "Content-Length: 4", body="<a/>"), "<a/>")
sent("`OPTIONS *`", request("OPTIONS *"), "OPTIONS * ", answered="")
sent("HTTP/1.0 without `Host`", "GET /old HTTP/1.0\r\n\r\n", "GET /old ")
sent("two `Host` headers", request("GET /", "Host: b.test"), "b.test")

# Request headers (RFC 9110, 5 and 7.6).
header("the spelling of a request header", "SOAPAction: x", respelled=": x\r")
header("an underscore in a name", "Api_key: x")
header("repeated headers", "Accept: b\r\nAccept: a")
sent("an empty value", request("GET /", "Empty: "), "\nEmpty:")
header("Latin-1 in a value", "Name: J\xfcrgen")
header("a large cookie", "Cookie: a=" + "b" * 12_000)
header("conditions and ranges", 'If-Range: "a"\r\nRange: bytes=1-2')
header("`Authorization`", "Authorization: Bearer a")
header("`Proxy-Authorization`", "Proxy-Authorization: Basic YTpi")
header("a folded request header", "Folded: a\r\n b", unfolded=" b\r")
sent("150 request headers", request("GET /", *(f"H{number}: x" for number in range(150))), "H149: x")
sent("a header that `Connection` names", request("GET /", "Connection: Private", "Private: x"), ": x\r")
sent("`Max-Forwards`", request("OPTIONS /", "Max-Forwards: 3"), "Max-Forwards: 3")

# Request bodies (RFC 9112, 6 and 7).
CHUNKED = "Transfer-Encoding: chunked"
sent("`GET` with a body", request("GET /", "Content-Length: 5", body="query"), "query")
sent("an empty `POST`", request("POST /", "Content-Length: 0"), "Content-Length: 0")
sent("a large upload", request("POST /", "Content-Length: 2000000", body='GET /?"<\r\n' * 200_000), 'GET /?"<\r\n' * 200_000)
sent("chunks with extensions", request("POST /", CHUNKED, body="2;a=b\r\nic\r\n1\r\ne\r\n0\r\n\r\n"), "\nice")
sent("request trailers", request("POST /", CHUNKED, "Trailer: Sum", body="1\r\na\r\n0\r\nSum: 42\r\n\r\n"), "Sum: 42")
sent("two different lengths", request("POST /", "Content-Length: 1", "Content-Length: 2", body="ab"), "\nab")

# Responses (RFC 9110, 6 and 15).
EMPTY = "Content-Length: 0\r\n\r\n"
CLOSE = "Connection: close\r\n"
TRAILERS = f"200 OK\r\n{CHUNKED}\r\nTrailer: Sum\r\n\r\n1\r\na\r\n0\r\nSum: 42\r\n\r\n"
received("an unknown status and its reason", f"299 Quite Fine\r\n{CLOSE}{EMPTY}", "299 Quite Fine")
received("the spelling of a response header", f'200 OK\r\nETag: "a"\r\n{EMPTY}', 'ETag: "a"', respelled='"a"')
received("150 cookies", "200 OK\r\n" + "Set-Cookie: a=b\r\n" * 150 + EMPTY, "Set-Cookie: a=b\r\n" * 150)
received("a folded response header", f"200 OK\r\nFolded: a\r\n b\r\n{EMPTY}", "a\r\n b", unfolded=" b\r")
received("a space before a response header's colon", f"200 OK\r\nOdd : x\r\n{EMPTY}", "Odd : x", trimmed=": x\r")
received("a redirect", f"302 Found\r\n{CLOSE}Location: http://b.test/\r\n{EMPTY}", "http://b.test/")
received("the length in a response to `HEAD`", "200 OK\r\nContent-Length: 77\r\n\r\n", ": 77\r", start="HEAD /")
received("304", f'304 Not Modified\r\n{CLOSE}Etag: "a"\r\n\r\n', '"a"')
received("206", f"206 Partial Content\r\n{CLOSE}Content-Range: bytes 1-2/9\r\nContent-Length: 2\r\n\r\nab", "bytes 1-2/9")
received("a body that ends with the connection", "200 OK\r\n\r\nthe end", "the end")
received("response trailers", TRAILERS, ": 42\r", headers=["TE: trailers"])
received("response trailers without `TE: trailers`", TRAILERS, ": 42\r")
received("103 Early Hints", f"103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 200 OK\r\n{EMPTY}", "</a>")

# Behind a CDN.
header("a client's `X-Forwarded-For`", "X-Forwarded-For: 192.0.2.1", replaced="or: 127.")
header("a CDN's `X-Forwarded-Proto`", "X-Forwarded-Proto: https", source=CDN_ADDRESS)
header("a CDN's `X-Forwarded-Host`", "X-Forwarded-Host: b.test", source=CDN_ADDRESS, replaced="-Host: a.test")
sent("a CDN's `X-Forwarded-For`", request("GET /", "X-Forwarded-For: 192.0.2.1"), ": 192.0.2.1", source=CDN_ADDRESS)
for line in ["Cdn-Loop: cdn", "Via: 1.1 cdn", "Cf-Connecting-Ip: 192.0.2.1"]:
    header(f"`{line}`", line, source=CDN_ADDRESS)
for line in ["Cache-Control: s-maxage=9", "Vary: Cookie", "Age: 3", "Proxy-Status: app", "Date: Tue, 01 Jan 1980 00:00:00 GMT"]:
    received(f"`{line}`", f"200 OK\r\n{line}\r\n{EMPTY}", line)

# Upgrades (RFC 9110, 7.8).
upgrade("WebSocket", "websocket")
upgrade("Headscale's upgrade", "tailscale-control-protocol", "POST /ts2021")
upgrade("kubectl's upgrade", "SPDY/3.1", "POST /")
upgrade("Docker's upgrade, with a body", "tcp", "POST /", "{}")
upgrade("an upgrade to h2c", "h2c")


@exchange('`"` in a query over HTTP/2', "200")
def _(path):
    # The gRPC port is the one that speaks HTTP/2. Its errors have the status 200.
    url = f'http://{path.grpc}/rpc/none?"'
    options = ["--http2-prior-knowledge", "-H", "content-type: application/grpc", "-H", "te: trailers", "-X", "POST"]
    head = subprocess.run(["curl", "-qsgi", "--noproxy", "*", *options, url], capture_output=True, text=True).stdout
    return head[7:10] or "reset"


@exchange("pipelining", "in order")
def _(path):
    text = read_until(path.send(request("GET /one", "Delay: 0.05") + request("GET /two")), "/two")
    return "in order" if 0 < text.find("/one") < text.find("/two") else "lost"


@exchange("`Expect: 100-continue`", "100, 200")
def _(path):
    stream = path.send(request("POST /", "Expect: 100-continue", "Content-Length: 1"))
    interim = read_until(stream, "\r\n\r\n")[9:12]
    stream.sendall(b"a")
    return f"{interim}, {parse(stream).status}"


@exchange("a response before the end of an upload", "413")
def _(path):
    stream = path.send(request("POST /refuse", "Content-Length: 9000000", body="a" * 9_000))
    while not select.select([stream], [], [], 0.05)[0]:
        stream.sendall(b"a" * 9_000)
    return str(parse(stream).status)


@exchange("server-sent events", "streamed")
def _(path):
    reply = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\ndata: first\n\n"
    return "streamed" if "first" in read_until(path.send(request("GET /", f"Reply: {reply.hex()}", "Hold: 1")), "first") else "lost"


@exchange("a truncated response", "detected")
def _(path):
    reply = f"HTTP/1.1 200 OK\r\n{CHUNKED}\r\n\r\n1\r\na\r\n".encode()
    return "hidden" if path.curl("/", "-H", f"Reply: {reply.hex()}", "-w", " %{exitcode}") == "a 0" else "detected"


@exchange("a half-close after the request", "answered")
def _(path):
    stream = path.send("")
    # The FIN travels with the request.
    stream.sendall(request("GET /half", "Delay: 0.3").encode(), socket.MSG_MORE)
    stream.shutdown(socket.SHUT_WR)
    return "answered" if "/half" in read_until(stream, "/half") else "cancelled"


@exchange("a client that gives up", "cancelled")
def _(path):
    with tempfile.TemporaryDirectory() as directory:
        with path.send(request("GET /", f"Event: {directory}/closed")):
            wait_for_file(f"{directory}/closed.started")
            time.sleep(0.3)
        wait_for_file(f"{directory}/closed")
    return "cancelled"


@exchange("NTLM", "logged in, alone")
def _(path):
    def status(*options):
        return path.curl("/ntlm", "-w", "%{http_code}", *options)

    if any(status("--ntlm", "-u", "alice:x", *options) != "200" for options in [[], [], ["-d", "a"], ["-d", "a"]]):
        return "no login"
    return "logged in, alone" if all(status() == "401" for _ in range(4)) else "shared"


@exchange("gRPC: both directions, with trailers", "echoed")
def _(path):
    with path.channel() as channel:
        outbox = queue.Queue()
        call = channel.stream_stream("/rpc/echo")(iter(outbox.get, None), TIMEOUT, [("x-id-bin", b"\0\xff")])
        for message in [b"a", b"", b"b" * 2_000_000]:
            outbox.put(message)
            if next(call) != message:
                return "corrupted"
        outbox.put(None)
        return "echoed" if not list(call) and ("x-id-bin", b"\0\xff") in call.trailing_metadata() else "no trailers"


@exchange("gRPC: an error without a body", "NOT_FOUND no such order: ä")
def _(path):
    with path.channel() as channel:
        error = channel.unary_unary("/rpc/fail").future(b"", TIMEOUT).exception()
        return f"{error.code().name} {error.details()}"


@exchange("gRPC: the deadline", "passed on")
def _(path):
    with path.channel() as channel:
        return channel.unary_unary("/rpc/deadline")(b"", TIMEOUT).decode()


@exchange("gRPC: a missed deadline", "DEADLINE_EXCEEDED")
def _(path):
    with path.channel() as channel:
        return channel.unary_unary("/rpc/sleep").future(b"99", 0.1).code().name


@exchange("gRPC: cancellation", "cancelled")
def _(path):
    with path.channel() as channel, tempfile.TemporaryDirectory() as directory:
        call = channel.unary_stream("/rpc/watch")(f"{directory}/closed".encode(), 2 * TIMEOUT)
        next(call)
        call.cancel()
        wait_for_file(f"{directory}/closed")
    return "cancelled"


@exchange("gRPC: more streams than one connection takes", "40 answered")
def _(path):
    channels = [path.channel() for _ in range(8)]
    calls = [channel.unary_stream("/rpc/watch")(b"", TIMEOUT) for channel in channels for _ in range(5)]
    return f"{sum(next(call) == b'first' for call in calls)} answered"


@exchange("a download at 16 kB/s", "40 MiB", "slow")
def _(path):
    response = parse(path.send(request("GET /large")))
    size = 0
    for _ in range(80):
        size += len(response.read(16_000))
        time.sleep(1)
    return f"{size + len(response.read()) >> 20} MiB"


@exchange("a paused download", "40 MiB", "slow")
def _(path):
    response = parse(path.send(request("GET /large")))
    time.sleep(80)
    return f"{len(response.read()) >> 20} MiB"


@exchange("gRPC: a long call", "awake", "slow")
def _(path):
    with path.channel() as channel:
        return channel.unary_unary("/rpc/sleep")(b"75", 75 + TIMEOUT).decode()


def outcome(run, path):
    try:
        return run(path)
    except grpc.RpcError as error:
        return error.code().name
    except (OSError, http.client.HTTPException) as error:
        return type(error).__name__


def main(suite, *arguments):
    paths = [Path(argument) for argument in arguments]
    # Quick exchanges take turns on each path, so that each one inherits the pooled connections of the others.
    pools = [concurrent.futures.ThreadPoolExecutor(1 if suite == "quick" else len(EXCHANGES[suite])) for _ in paths]
    started = [(name, direct, [pool.submit(outcome, run, path) for pool, path in zip(pools, paths)]) for name, direct, run in EXCHANGES[suite]]
    print(json.dumps([(name, direct, [future.result() for future in futures]) for name, direct, futures in started]))


main(*sys.argv[1:])
