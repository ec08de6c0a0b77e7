"""A program that enqueues unique jobs, chains that fail and outbox rows. It runs in any build, and
is also a worker.

The arguments are a directory, the name of this process, and the addresses of members. Each job
writes its name to the file `ran`, and the program writes the names that must get there to
`promised`. It enqueues until the first line of standard input, and works until that input ends.
"""

import sys
from itertools import count
from pathlib import Path

import trio
from sqlalchemy import MetaData, create_engine
from sqlalchemy.orm import Session

from quorker import NO_RETRY, App
from quorker.contrib.sqlalchemy import Outbox

PAUSE_SECONDS = 0.2
DIRECTORY, NAME, ADDRESSES = Path(sys.argv[1]), sys.argv[2], sys.argv[3:]

app = App("recorded", runs_in="trio")
engine = create_engine(f"sqlite:///{DIRECTORY}/shop.db", connect_args={"timeout": 60})
metadata = MetaData()
outbox = Outbox(app, engine, metadata)


def note(file, line):
    with (DIRECTORY / file).open("a") as out:
        out.write(f"{line}\n")


@app.task(name="ship", queue="shop")
async def ship(name):
    note("ran", name)
    note("workers", NAME)


@app.task(name="charge", queue="shop", retry=NO_RETRY)
async def charge(name):
    if not (DIRECTORY / "repaired").exists():
        raise ConnectionError("the bank is down")
    note("ran", name)


def add_row(name):
    with Session(engine) as session, session.begin():
        outbox.add(session, ship, name)


async def enqueue_round(number):
    """Enqueue a key of this process, and one that all processes use. Then repeat the first keys,
    which were stored at the old level."""
    for name in (f"key {NAME} {number}", f"key {number}", f"key {NAME} 0", "key 0"):
        await ship.using(unique=name, unique_for="1h").aenqueue(name)
        note("promised", name)
    charged, shipped, row = (f"{kind} {NAME} {number}" for kind in ("charged", "shipped", "row"))
    await charge.call(charged).then(ship.call(shipped)).aenqueue()
    await trio.to_thread.run_sync(add_row, row)
    note("promised", f"{charged}\n{shipped}\n{row}")


async def main():
    metadata.create_all(engine)
    async with app.connect(*ADDRESSES, workers=4, queues=["shop"]), trio.open_nursery() as nursery:
        is_asked_to_stop = trio.Event()

        async def listen():
            await trio.to_thread.run_sync(sys.stdin.readline)
            is_asked_to_stop.set()

        nursery.start_soon(listen)
        for number in count():
            await enqueue_round(number)
            note("rounds", NAME)
            if is_asked_to_stop.is_set():
                break
            await trio.sleep(PAUSE_SECONDS)
        note("stopped", NAME)
        await trio.to_thread.run_sync(sys.stdin.read)


trio.run(main)
