"""A worker of any release whose job reads from the cluster. The argument is a member's address."""

import sys

import trio

from quorker import App

app = App("default")


@app.task(name="child", runs_in="trio")
async def child() -> int:
    return 42


@app.task(name="parent", runs_in="trio")
async def parent() -> int:
    return await (await child.aenqueue()).aresult()


async def main(address):
    async with app.connect(address, workers=2):
        job = await parent.aenqueue()
        print(job.id, await job.aresult(), await job.astate())


trio.run(main, sys.argv[1])
