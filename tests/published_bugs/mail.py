import asyncio

import aiosmtplib
from aiosmtpd.smtp import SMTP

client, turn = aiosmtplib.SMTP(hostname="mail", port=25), asyncio.Lock()


class Handler:
    async def handle_DATA(self, server, session, envelope):  # noqa: N802  # aiosmtpd's name
        return f"250 {envelope.content.decode().strip()}"


async def serve():
    server = await asyncio.get_running_loop().create_server(lambda: SMTP(Handler()), "0.0.0.0", 25)
    await server.serve_forever()


async def echo(number):
    async with turn:
        try:
            if not client.is_connected:
                await client.connect()
            return int((await client.sendmail("a@mail", ["b@mail"], str(number)))[1])
        except asyncio.CancelledError:
            client.close()  # Otherwise the next command would get the reply to this one.
            raise
