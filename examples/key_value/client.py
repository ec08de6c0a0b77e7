"""Records a visit in the key-value store, and prints all visits: `python client.py Ada`."""

import sys

import trio
from key_value import KeyValue

from quorker.machines import connect


async def visit(name):
    async with connect(KeyValue, ["127.0.0.1:7801", "127.0.0.1:7802", "127.0.0.1:7803"]) as store:
        await store.submit(["append", "visits", name])
        print(await store.read("visits"))


trio.run(visit, sys.argv[1])
