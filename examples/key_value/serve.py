"""Runs one member of the key-value store: `python serve.py 1`."""

import sys

import trio
from key_value import KeyValue

from quorker.machines import open_member

MEMBERS = {1: "127.0.0.1:7801", 2: "127.0.0.1:7802", 3: "127.0.0.1:7803"}


async def serve(node_id):
    async with open_member(KeyValue, f"data{node_id}", node_id=node_id, members=MEMBERS):
        await trio.sleep_forever()


trio.run(serve, int(sys.argv[1]))
