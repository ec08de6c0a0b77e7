"""The App whose jobs the groups enqueue."""

from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from uuid import UUID

from quorker import NO_RETRY, App, current_job

app = App("bench", runs_in="trio", payload_bytes_max=1024 * 1024)


@dataclass
class Line:
    id: UUID
    at: datetime
    price: Decimal
    note: str = ""


type Lines = list[Line]


@app.task(name="plain")
async def plain(value: object = None) -> None: ...


@app.task(name="typed")
async def typed(lines: Lines) -> None: ...


@app.task(name="fail", retry=NO_RETRY)
async def fail(number: int) -> None:
    raise AssertionError(number)


@app.task(name="wait", durable=True)
async def wait() -> int:
    return len(await current_job.areceive("lines", Lines, timeout="1d"))


@app.task(name="count", durable=True)
async def count(signals: int) -> None:
    for _ in range(signals):
        await current_job.areceive("number", int, timeout="1d")


@app.task(name="parent", durable=True)
async def parent(children: int) -> None:
    jobs = await app.aenqueue_many([plain.using(delay="1d").call(number) for number in range(children)])
    await jobs[-1].aresult(timeout="2d")
