"""Defines the app of the rehearsal. A copy of this file is the `tasks.py` that the manual names.

The last release must be able to run that copy, so it uses nothing newer.
"""

from pathlib import Path

import trio

from quorker.application import App
from quorker.context import current_job
from quorker.demo.ledger import own_ledger
from quorker.limits import Limit
from quorker.retry import NO_RETRY


def deliver(number: int) -> int:
    """Record the run in the ledger. As a sync task, this runs in a worker process."""
    with own_ledger().execution(current_job):
        return number


async def resize(number: int, ballast: bytes = b"") -> int:
    return 2 * number


async def reject(number: int) -> int:
    """Fail if the number is negative."""
    current_job.log(f"looking for order {number}")
    if number < 0:
        raise ValueError(f"there is no order {number}")
    return number


async def mirror(content: bytes) -> bytes:
    return content[::-1]


async def remind(customer: str) -> None:
    """Do nothing. The aged jobs of this task wait, each with its own ordered key."""


async def export(customer: str) -> None:
    """Do nothing. The aged jobs of this task wait, each with its own limit key."""


async def charge_card(order: int) -> int:
    return order


async def send_welcome(user: int) -> str:
    await trio.lowlevel.checkpoint()
    return f"welcome, {user}"


def shop_app(directory: Path) -> App:
    """Return the app, whose large values are kept below `directory`."""
    app = App("shop", runs_in="trio", large_values=str(directory / "large"))
    for task in (deliver, resize, mirror, charge_card, send_welcome):
        app.task(task)
    app.task(retry=NO_RETRY)(reject)
    app.task(ordered="{customer}")(remind)
    app.task(concurrency=Limit(2, key="{customer}"))(export)

    @app.recurring(every=5)
    async def tick() -> None:
        pass

    @app.step
    async def send_invoice(order: int) -> str:
        return f"invoice {order}"

    @app.task(durable=True)
    async def collect_payment(order: int) -> str:
        invoice = await send_invoice(order)
        cents = await current_job.areceive("paid", int, timeout="30d")
        return f"{invoice}: {cents} cents"

    return app
