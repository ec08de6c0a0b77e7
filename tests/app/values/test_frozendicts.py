"""A `frozendict` works wherever a dict does, although it is no subclass of `dict`."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel, SecretStr

from quorker import App, BadPayload


@dataclass(frozen=True)
class Order:
    number: int


@dataclass(frozen=True)
class Refund:
    number: int


@dataclass(frozen=True)
class Rush(Order):
    hours: int


class Settings(BaseModel):
    retries: int = 1
    pause: int = 2


@pytest.fixture
def app():
    return App("shop")


def test_frozendict_arrives_as_annotated(app):
    @app.task
    def freeze(days: frozendict[str, datetime], plain: Mapping[str, int]) -> frozendict[str, str]:
        return frozendict(days=type(days).__name__, plain=type(plain).__name__)

    with app.testing() as quorker:
        jobs = [freeze.enqueue(kind(a=datetime(2027, 1, 8)), kind(b=1)) for kind in (dict, frozendict)]
        quorker.drain()
        assert [repr(job.result()) for job in jobs] == [repr(frozendict(days="frozendict", plain="dict"))] * 2


@pytest.mark.parametrize(
    ("hint", "item"),
    [
        (datetime, datetime(2027, 1, 8, tzinfo=ZoneInfo("Europe/Berlin"))),
        (Order | Refund, Refund(1)),
        (Order, Rush(1, 2)),
        (Settings, Settings(retries=3)),
    ],
)
def test_items_arrive_whole_as_argument_and_as_result(app, hint, item):
    @app.task
    def echo(items: frozendict[str, hint]) -> frozendict[str, hint]:
        return items

    with app.testing() as quorker:
        job = echo.enqueue(frozendict(a=item))
        quorker.drain()
        got = job.result()
    assert repr(got) == repr(frozendict(a=item))
    assert getattr(got["a"], "model_fields_set", None) == getattr(item, "model_fields_set", None)


@pytest.mark.parametrize("hint", [Order, Settings])
def test_key_that_is_no_field_is_refused(app, hint):
    @app.task
    def take(values: frozendict[str, hint]): ...

    with app.testing(), pytest.raises(BadPayload, match="no fields"):
        take.enqueue({"a": {"number": 1, "colour": "red"}})


def test_equal_values_give_one_key_and_other_secrets_give_another(app):
    @app.task(unique="{secrets}")
    def log_in(secrets: frozendict[str, SecretStr]): ...

    one, two = SecretStr("1"), SecretStr("2")
    given = frozendict(a=one, b=two), frozendict(b=two, a=one), {"a": one, "b": two}
    with app.testing():
        (same,) = {log_in.enqueue(each).id for each in given}
        assert log_in.enqueue(frozendict(a=two, b=one)).id != same


def test_frozendict_in_a_set_makes_a_key(app):
    @app.task(unique="{filters}")
    def search(filters: frozenset[frozendict[str, int]]): ...

    with app.testing():
        jobs = [search.enqueue(frozenset({each})) for each in (frozendict(a=1, b=2), frozendict(b=2, a=1))]
    assert jobs[0].id == jobs[1].id


def test_step_takes_a_frozendict(app):
    @app.step
    def total(prices: frozendict[str, int]) -> int:
        return sum(prices.values())

    @app.task(durable=True)
    def bill() -> int:
        return total(frozendict(a=1, b=2))

    with app.testing() as quorker:
        job = bill.enqueue()
        quorker.drain()
        assert job.result() == 3
