"""Remote calls for the gallery's programs: one line of JSON each way, on a new TCP connection."""

import asyncio
import json

PORT = 7000
NO_ANSWER = (OSError, EOFError)  # A timeout is an OSError too.


def line_of(value):
    return json.dumps(value).encode() + b"\n"


async def rpc(host, *request):
    reader, writer = await asyncio.open_connection(host, PORT)
    try:
        writer.write(line_of(request))
        return json.loads(await reader.readuntil())
    finally:
        writer.close()


async def serve(service_class):
    """Answer `rpc(host, "name", ...)` with the method `name` of one instance of the class."""
    service = service_class()

    async def handle(reader, writer):
        try:
            name, *arguments = json.loads(await reader.readuntil())
            writer.write(line_of(await getattr(service, name)(*arguments)))
        except NO_ANSWER:
            pass
        finally:
            writer.close()

    server = await asyncio.start_server(handle, "0.0.0.0", PORT)
    await server.serve_forever()
