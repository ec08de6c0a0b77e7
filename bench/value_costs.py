"""Compares the CPU time that arguments cost with that of the last release, in the same run.

    python bench/value_costs.py

Each version runs in a process of its own, as the client of one member. The versions take turns,
and the fastest round of each counts. Exit code 1 if a ratio exceeds its limit.
"""

import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from functools import partial
from typing import Final
from uuid import UUID

from pydantic import BaseModel
lazy from servers import LAST_RELEASE, python_of

from quorker import App
from quorker.values.payload import decode_call
from quorker.values.typed_values import typed_arguments

ROUNDS: Final = 3
SECONDS_EACH: Final = 0.15
RATIO_MAX: Final = 1.25  # Measurements of the same code differ by up to this factor.


class Line(BaseModel):
    sku: str
    count: int
    price: Decimal


class Order(BaseModel):
    id: UUID
    at: datetime
    lines: list[Line]


@dataclass
class Row:
    sku: str
    count: int
    price: float


@dataclass
class Note:
    sku: str
    count: int = 1
    text: str = ""


type Rows = list[Row]


def order_of(lines: int) -> Order:
    items = [Line(sku=f"s{at}", count=at, price=Decimal("9.99")) for at in range(lines)]
    return Order(id=UUID(int=lines), at=datetime(2027, 1, 1, tzinfo=UTC), lines=items)


def take_id(value: int) -> None: ...
def take_order(value: Order) -> None: ...
def take_rows(value: list[Row]) -> None: ...
def take_notes(value: list[Note]) -> None: ...
def take_alias(value: Rows) -> None: ...
def take_data(value: object) -> None: ...


def cpu_ms(work: Callable[[], object]) -> float:
    work()
    count, start = 0, time.process_time()
    while (spent := time.process_time() - start) < SECONDS_EACH:
        work()
        count += 1
    return spent / count * 1000


def measure(address: str) -> dict[str, float]:
    app = App("values", payload_bytes_max=128 * 1024)
    by_id, order, rows = app.task(take_id), app.task(take_order), app.task(take_rows)

    def receive(packed: bytes) -> object:
        return typed_arguments(take_order, *decode_call(packed))

    work: dict[str, Callable[[], object]] = {"enqueue an id": partial(by_id.enqueue, 7)}
    for lines in (5, 50, 200, 2000):
        work[f"enqueue a model of {lines} lines"] = partial(order.enqueue, order_of(lines))
    for lines in (200, 2000):
        work[f"enqueue {lines} dataclasses"] = partial(
            rows.enqueue, [Row(f"s{at}", at, 9.99) for at in range(lines)]
        )
        work[f"receive a model of {lines} lines"] = partial(receive, order.new_job(order_of(lines)).args)
    data, notes, alias = app.task(take_data), app.task(take_notes), app.task(take_alias)
    work |= {
        "enqueue 5000 ids": partial(data.enqueue, [*range(5000)]),
        "enqueue a dict of 200 lines": partial(data.enqueue, order_of(200).model_dump(mode="json")),
        "enqueue 200 tuples": partial(data.enqueue, [(at, "s") for at in range(200)]),
        "enqueue 200 with defaults": partial(notes.enqueue, [Note(f"s{at}", at % 2) for at in range(200)]),
        "enqueue 200 through an alias": partial(
            alias.enqueue, [Row(f"s{at}", at, 9.99) for at in range(200)]
        ),
    }
    with app.connect(address):
        return {name: cpu_ms(each) for name, each in work.items()}


def main() -> int:
    pythons = [str(python_of(LAST_RELEASE)), sys.executable]
    rounds: list[list[dict[str, float]]] = [[], []]
    with (
        tempfile.TemporaryDirectory() as folder,
        App("values").node(folder, listen="127.0.0.1:0", workers=0) as member,
    ):
        for _ in range(ROUNDS):
            for python, found in zip(pythons, rounds, strict=True):
                found.append(json.loads(subprocess.check_output([python, __file__, member.address])))
    print(f"{'CPU time in ms':32}{LAST_RELEASE:>8}{'now':>8}{'ratio':>7}")
    code = 0
    for name in rounds[0][0]:
        old, new = [min(each[name] for each in found) for found in rounds]
        print(f"{name:32}{old:8.2f}{new:8.2f}{new / old:7.2f}" + "  SLOWER" * (new / old > RATIO_MAX))
        code |= new / old > RATIO_MAX
    return code


if __name__ == "__main__":
    if sys.argv[1:]:
        print(json.dumps(measure(sys.argv[1])))
    else:
        sys.exit(main())
