"""A worker of any release that gets eight jobs at once. Arguments: address and cluster."""

import sys

import trio

from quorker.app import App

app = App(sys.argv[2])


@app.task(name="double", runs_in="trio")
async def double(number: int) -> int:
    return 2 * number


async def main(address):
    async with app.connect(address, workers=0):
        jobs = [await double.aenqueue(number) for number in range(8)]
    async with app.connect(address, workers=8):
        print(*[await job.aresult(timeout=60) for job in jobs])


trio.run(main, sys.argv[1])
