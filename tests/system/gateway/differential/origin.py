"""The service of the differential test. It echoes a request's bytes, or sends the response that the request dictates."""

import asyncio, base64, collections, contextlib, os
import grpc

ADDRESS, PORT = os.environ["ICEFIELD_ADDRESS"], os.environ["PORT_HTTP"]
# A challenge that curl accepts: signature, type 2, no target name, flags and nonce.
NTLM_CHALLENGE = base64.b64encode(b"NTLMSSP\0\2\0\0\0" + bytes(8) + b"\2\2\0\0" + b"12345678").decode()


def response(body="", status="200 OK", headers=""):
    return f"HTTP/1.1 {status}\r\nContent-Length: {len(body)}\r\n{headers}\r\n{body}".encode("latin-1")


def record(event):
    """Tells the test about an event that no response can report."""
    open(event, "w").close()


async def read_body(reader, headers):
    """Returns the body, followed by its trailers."""
    if headers["transfer-encoding"] != "chunked":
        return await reader.readexactly(int(headers["content-length"] or 0))
    body = b""
    while size := int((await reader.readline()).split(b";")[0], 16):
        body += (await reader.readexactly(size + 2))[:-2]
    while line := (await reader.readline()).strip():
        body += b" " + line
    return body


async def serve_requests(reader, writer):
    login_step = 0
    while True:
        head = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1")
        path = head.split(" ")[1]
        lines = (line.partition(":") for line in head.split("\r\n")[1:])
        headers = collections.defaultdict(str, {name.lower(): value.strip() for name, _, value in lines})
        if path == "/refuse":
            writer.write(response(status="413 Too Large", headers="Connection: close\r\n"))
            return await reader.read()
        if headers["expect"]:
            writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
        body = await read_body(reader, headers)
        await asyncio.sleep(float(headers["delay"] or 0))
        if headers["reply"]:
            writer.write(bytes.fromhex(headers["reply"]))
            return await reader.read() if headers["hold"] else None
        if headers["event"]:
            record(headers["event"] + ".started")
            with contextlib.suppress(ConnectionResetError):
                await reader.read()
            return record(headers["event"])
        if headers["upgrade"]:
            protocol = headers["upgrade"].split(",")[0]
            accept = "Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo="
            writer.write(f"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: {protocol}\r\n{accept}\r\n\r\n".encode())
            return writer.write(body + await reader.readline())
        if path == "/ntlm":
            login_step += headers["authorization"].startswith("NTLM ")
            challenge = f"WWW-Authenticate: NTLM {NTLM_CHALLENGE if login_step else ''}\r\n"
            writer.write(response() if login_step > 1 else response(status="401 Unauthorized", headers=challenge))
        elif path == "/check":
            writer.write(response(headers="Set-Cookie: session=renewed\r\n"))
        elif path == "/large":
            writer.write(f"HTTP/1.1 200 OK\r\nContent-Length: {40 << 20}\r\n\r\n".encode())
            for _ in range(640):
                writer.write(bytes(64 << 10))
                await writer.drain()
        else:
            writer.write(response(head + body.decode("latin-1"), headers=f"Replica: {PORT}\r\n"))
        if headers["connection"] == "close":
            return


async def serve_connection(reader, writer):
    try:
        await serve_requests(reader, writer)
    except (EOFError, OSError, ValueError):
        pass
    writer.close()


async def echo(messages, context):
    metadata = [pair for pair in context.invocation_metadata() if pair[0].startswith("x-")]
    context.set_trailing_metadata(metadata)
    async for message in messages:
        yield message


async def fail(_, context):
    await context.abort(grpc.StatusCode.NOT_FOUND, "no such order: ä")


async def deadline(_, context):
    return b"passed on" if 0 < (context.time_remaining() or 0) < 1_000 else b"lost"


async def sleep(seconds, _):
    await asyncio.sleep(float(seconds))
    return b"awake"


async def watch(event, _):
    try:
        yield b"first"
        await asyncio.Future()
    finally:
        if event:
            record(event)


async def main():
    server = grpc.aio.server(options=[("grpc.max_concurrent_streams", 10)])
    calls = {call.__name__: grpc.unary_unary_rpc_method_handler(call) for call in [fail, deadline, sleep]}
    calls |= {"echo": grpc.stream_stream_rpc_method_handler(echo), "watch": grpc.unary_stream_rpc_method_handler(watch)}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("rpc", calls)])
    server.add_insecure_port(f"{ADDRESS}:{os.environ['PORT_GRPC']}")
    await server.start()
    await (await asyncio.start_server(serve_connection, ADDRESS, PORT, limit=1 << 20)).serve_forever()


asyncio.run(main())
