"""Annotations work through aliases and with names that only type checkers import."""

import importlib
import sys
from dataclasses import dataclass
from datetime import date
from typing import NamedTuple
from uuid import UUID

import msgspec
import pytest

from quorker import App, BadPayload
from quorker.cli.task_arguments import read_call
from quorker.values import objects
from quorker.values.conversion import to_type

MODELS = """
from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING
if TYPE_CHECKING:
    from uuid import UUID

class Plan(StrEnum):
    FREE = "free"

@dataclass
class Order:
    user: "UUID"
"""
TASKS = """
import typing
from quorker import NO_RETRY, App
if typing.TYPE_CHECKING:
    import uuid as ids
    from collections.abc import Sequence
    from _typeshed import Incomplete
    from . import models
    from .models import Order, Plan

app, seen = App("shop"), []

@app.task(retry=NO_RETRY)
async def place(order: Order, plans: Sequence[Plan], user: ids.UUID, rest: Incomplete, typo: Oder) -> models.Order:
    seen[:] = order, plans, user, rest, typo
    return order
"""
FUTURE = "from __future__ import annotations\n"


@pytest.fixture
def load(tmp_path, monkeypatch):
    """Return a function that imports source as the module `tasks` of a new package."""
    package = tmp_path / tmp_path.name
    package.mkdir()
    (package / "models.py").write_text(MODELS)
    monkeypatch.syspath_prepend(tmp_path)

    def load(source):
        (package / "tasks.py").write_text(source)
        return [importlib.import_module(f"{package.name}.{name}") for name in ("tasks", "models")]

    return load


@pytest.mark.parametrize("header", [FUTURE, ""], ids=["strings", "lazy"])
def test_names_under_type_checking_are_converted_and_unknown_names_leave_the_others_intact(
    load, header, caplog
):
    tasks, models = load(header + TASKS)
    sent = [models.Order(UUID(int=1)), [models.Plan.FREE], UUID(int=2), [1], "a"]
    with tasks.app.testing():
        assert tasks.place.enqueue(*sent).result() == sent[0]
    assert repr(tasks.seen) == repr(sent)
    assert not caplog.text
    assert read_call(["{}", '["free"]', "1" * 32], [], tasks.place.function)[0][2] == "1" * 32


@pytest.mark.parametrize("guard", ["True", "TYPE_CHECKING"])
def test_type_statements_and_generic_functions_are_resolved(load, guard, caplog):
    tasks, models = load(f"""
from typing import TYPE_CHECKING
from quorker import App
if {guard}:
    from .models import Order, Plan
type Several[T] = list[T] | None
type Tree = Order | dict[str, Tree]
app = App("shop")

@app.task
async def echo[T](plans: Several[Plan], tree: Tree, other: T) -> tuple[Several[Plan], Tree]:
    return plans, tree
""")
    sent = [models.Plan.FREE], {"a": {"b": models.Order(UUID(int=1))}}
    with tasks.app.testing():
        assert repr(tasks.echo.enqueue(*sent, 1).result()) == repr(sent)
    assert not caplog.text


def test_name_under_type_checking_needs_the_extra_as_its_class_does(load, monkeypatch):
    tasks, models = load(FUTURE + TASKS.replace("-> models.Order", ""))
    monkeypatch.setitem(sys.modules, "msgspec", None)
    with pytest.raises(BadPayload, match=r"quorker\[typed\]"):
        tasks.place.new_job(None, [models.Plan.FREE], None, 1, 2)


def test_alias_that_contains_itself_is_converted(load):
    tasks, _ = load("""
from dataclasses import dataclass
from datetime import date
from quorker import NO_RETRY, App

app = App("shop")
type Json = None | bool | int | float | str | list[Json] | dict[str, Json]
type Tree = date | list[Tree]

@dataclass
class Event:
    body: Json

@app.task(retry=NO_RETRY)
def place(event: Event, tree: Tree) -> tuple[Event, Tree]:
    return event, tree
""")
    values = tasks.Event({"a": [1, None, {"b": 2.5}]}), [date(2027, 1, 8), [[date(2027, 1, 9)]]]
    with tasks.app.testing() as quorker:
        job = tasks.place.enqueue(*values)
        quorker.drain()
        assert job.result() == values


type Json = bool | int | float | str | list[Json] | dict[str, Json] | None


class Paid(msgspec.Struct, tag=True):
    body: Json


class Refunded(msgspec.Struct, tag=True):
    body: Json


class PaidRow(msgspec.Struct, tag=True, array_like=True):
    body: Json


class RefundedRow(msgspec.Struct, tag=True, array_like=True):
    body: Json


@pytest.mark.parametrize(
    ("data", "wanted", "expected"),
    [
        ({"type": "Refunded", "body": [1]}, Paid | Refunded, Refunded([1])),
        (["RefundedRow", [1]], PaidRow | RefundedRow, RefundedRow([1])),
    ],
)
def test_tag_chooses_among_structs_with_an_alias_that_contains_itself(data, wanted, expected, caplog):
    assert to_type(data, wanted, "event") == expected
    assert not caplog.text


def test_struct_with_such_an_alias_refuses_another_tag():
    with pytest.raises(BadPayload, match="it has another tag"):
        to_type({"type": "Refunded", "body": 1}, Paid, "event")


def test_data_of_such_an_alias_is_not_tried_as_each_scalar_type(monkeypatch):
    monkeypatch.setattr(objects, "without_values", pytest.fail)
    body = [{"a": [1, 2.5, "b", True, None]}]
    assert repr(to_type({"body": body}, Paid, "event")) == repr(Paid(body))


@dataclass
class Item:
    number: int


class Row(msgspec.Struct, array_like=True):
    item: Item


class RowWithAlias(msgspec.Struct, array_like=True):
    item: Item | Json


class NamedRow(NamedTuple):
    item: Item


@pytest.mark.parametrize("kind", [Row, RowWithAlias, NamedRow])
def test_record_that_is_stored_as_a_list_is_not_taken_for_the_list_of_its_union(kind):
    app = App("shop")

    @app.task
    def echo(value: kind | list[Item]) -> kind | list[Item]:
        return value

    values = [kind(Item(1)), [Item(1)]]
    with app.testing() as quorker:
        jobs = [*map(echo.enqueue, values)]
        quorker.drain()
        assert repr([job.result() for job in jobs]) == repr(values)
