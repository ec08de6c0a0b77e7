"""Enqueues RATE jobs a second until SIGTERM, as a web app would. Writes the seconds or the error of
each call."""

import os
import signal
from itertools import count

import trio
from shop.tasks import NOTES, app, note

from quorker import QuorkerError

RATE = int(os.environ.get("RATE", "70"))
TIMEOUT = float(os.environ["ENQUEUE_TIMEOUT"])


async def enqueue(number, calls):
    start = trio.current_time()
    try:
        await note.using(enqueue_timeout=TIMEOUT).aenqueue(number)
        outcome = f"{trio.current_time() - start:.3f}"
    except QuorkerError as error:
        outcome = f"{type(error).__name__}: {error}"
    calls.write(f"{number} {outcome}\n")


async def enqueue_until_stopped():
    connection = app.connect(wait=False)
    with (
        (NOTES / "calls").open("a", buffering=1) as calls,
        trio.open_signal_receiver(signal.SIGTERM) as signals,
    ):
        async with connection, trio.open_nursery() as nursery, trio.open_nursery() as rounds:
            rounds.start_soon(cancel_at_signal, signals, rounds.cancel_scope)
            start = trio.current_time()
            for number in count():
                nursery.start_soon(enqueue, number, calls)
                await trio.sleep_until(start + number / RATE)


async def cancel_at_signal(signals, scope):
    await anext(aiter(signals))
    scope.cancel()


if __name__ == "__main__":
    trio.run(enqueue_until_stopped)
