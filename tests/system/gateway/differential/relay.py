"""Relays TCP connections to the service `meshed`. Only a service can call through the mesh, so the test calls through this one."""

import asyncio, functools, json, os


async def copy(reader, writer):
    while data := await reader.read(1 << 16):
        writer.write(data)
        await writer.drain()
    writer.write_eof()


async def relay(port, client_reader, client_writer):
    try:
        with open(f"{os.environ['ICEFIELD_ENDPOINTS']}/meshed.json") as file:
            endpoint = json.load(file)[0]
        reader, writer = await asyncio.open_connection(endpoint["address"], endpoint["ports"][port])
        await asyncio.gather(copy(client_reader, writer), copy(reader, client_writer))
        writer.close()
    finally:
        client_writer.close()


async def main():
    for port in ["grpc", "http"]:
        await asyncio.start_server(functools.partial(relay, port), os.environ["ICEFIELD_ADDRESS"], os.environ[f"PORT_{port.upper()}"])
    await asyncio.Future()


asyncio.run(main())
