"""Small servers for the client libraries. Each sends back the number that it gets."""

import asyncio
from contextlib import closing, suppress


async def serve(port, answer):
    async def handle(reader, writer):
        with closing(writer), suppress(OSError, EOFError):
            while True:
                await answer(reader, writer)

    await (await asyncio.start_server(handle, "0.0.0.0", port)).serve_forever()


async def redis():
    async def answer(reader, writer):
        words = []
        for _ in range(int((await reader.readuntil())[1:])):
            await reader.readuntil()
            words.append((await reader.readuntil()).strip())
        writer.write(b"+%s\r\n" % (words[1] if words[0] == b"ECHO" else b"OK"))

    await serve(6379, answer)


async def http():
    async def answer(reader, writer):
        number = (await reader.readuntil(b"\r\n\r\n")).split()[1].lstrip(b"/")
        await asyncio.sleep(0.01)
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(number), number))

    await serve(80, answer)
