"""Subscribes with redis-py, and subscribes again after each error."""

import asyncio
import socket
from contextlib import suppress

import servers

KEEPALIVE = {socket.TCP_KEEPIDLE: 5, socket.TCP_KEEPINTVL: 1, socket.TCP_KEEPCNT: 3}
subscribers = []  # of the server's current process


async def serve():
    async def answer(reader, writer):
        if (await reader.readuntil()).strip() == b"news":
            subscribers.append(writer)
            writer.write(b"*3\r\n+subscribe\r\n+news\r\n:1\r\n")

    subscribers.clear()
    await servers.serve(6379, answer)


async def read_news(client):
    async with client.pubsub() as channel:
        await channel.subscribe("news")
        async for _ in channel.listen():
            pass


async def listen(keepalive):
    from redis import RedisError
    from redis.asyncio import Redis

    client = Redis(host="cache", socket_keepalive=keepalive, socket_keepalive_options=KEEPALIVE)
    while True:
        with suppress(RedisError):
            await read_news(client)
        await asyncio.sleep(0.2)
