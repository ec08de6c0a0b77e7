"""Annotations may name what does not exist yet, or only for type checkers.

This file must not import `annotations` from `__future__`.
"""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from quorker import App, Retry
from quorker.cli.task_arguments import read_call

if TYPE_CHECKING:
    from collections.abc import Sequence
    from numbers import Integral


def test_tasks_and_steps_may_name_later_classes_and_imports_for_type_checkers(app: App) -> None:
    @app.step
    async def total(cents: Sequence[int]) -> int:
        return sum(cents)

    @app.task(durable=True)
    async def bill(order: Order) -> int:
        return await total(order.cents)

    @dataclass
    class Order:
        cents: list[int]

    with app.testing():
        assert bill.enqueue(Order([1, 2])).result() == 3


def test_key_and_delay_functions_may_name_imports_for_type_checkers(app: App) -> None:
    def key(number: Integral) -> str:
        return f"order {number}"

    def delay(retry: Integral) -> float:
        return 1

    @app.task(unique=key, retry=Retry(delays=delay))
    async def ship(number: Integral) -> None: ...

    with app.testing():
        assert ship.enqueue(1).id == ship.enqueue(1).id


def test_command_line_reads_the_other_annotations() -> None:
    def ship(number: Integral, postcode: str) -> None: ...

    assert read_call(["1", "12345"], [], ship) == ([1, "12345"], {})
