from functools import cache

import aiohttp


@cache
def session():
    return aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=1))


async def echo(number):
    async with session().get(f"http://web/{number}") as reply:
        return int(await reply.read())
