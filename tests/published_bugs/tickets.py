"""Hands out the ids of a TinyDB table."""

import asyncio
import collections.abc
from contextlib import closing

import servers

collections.Mapping = collections.abc.Mapping  # These versions of TinyDB predate Python 3.10.


async def serve():
    from tinydb import TinyDB

    table = TinyDB("/data/tickets.json")

    async def answer(reader, writer):
        await reader.readuntil()
        writer.write(b"%d\n" % table.insert({}))

    await servers.serve(7000, answer)


async def take():
    reader, writer = await asyncio.open_connection("tickets", 7000)
    with closing(writer):
        writer.write(b"\n")
        return int(await reader.readuntil())
