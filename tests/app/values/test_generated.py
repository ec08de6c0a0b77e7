"""Generated annotations and values go through arguments, results, step results and signals."""

import dataclasses
import random
from collections import namedtuple
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from itertools import count
from typing import Annotated, NamedTuple, NewType, TypeAliasType, Union
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pytest
from pydantic import AfterValidator, ConfigDict, Field, create_model

from quorker import NO_RETRY, App, BadPayload, current_job
from quorker.values.payload import decode_call, decode_result
from quorker.values.typed_values import packed_arguments, packed_result, typed_arguments, typed_result
from tests.support.value_kinds import portrait

Kind = namedtuple("Kind", "hint make")  # noqa: PYI024
ZONES = [None, UTC, ZoneInfo("America/St_Johns"), ZoneInfo("Australia/Lord_Howe")]
Suit = Enum("Suit", "HEARTS SPADES")


class Kinds:
    """Draws an annotation, together with a function that draws its values."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.numbers = count()

    def name(self):
        return f"Kind{next(self.numbers)}"

    def any(self, depth):
        makers = [self.container, self.record, self.record, self.union, self.alias]
        return self.random.choice(makers)(depth - 1) if depth and self.random.random() < 0.85 else self.leaf()

    def leaf(self):
        number = lambda: self.random.randrange(10**6)
        moment = lambda: datetime(2027, 1, 1) + timedelta(minutes=number(), microseconds=number() % 2)
        kinds = [
            (int, number),
            (str, lambda: f"ü{number()}"),
            (bytes, lambda: self.random.randbytes(2)),
            (float, self.random.random),
            (UUID, lambda: UUID(int=number())),
            (Decimal, lambda: Decimal(number()).scaleb(-2)),
            (date, lambda: moment().date()),
            (timedelta, lambda: timedelta(seconds=number())),
            (Suit, lambda: self.random.choice([*Suit])),
            *[(datetime, lambda: moment().replace(tzinfo=self.random.choice(ZONES)))] * 2,
        ]
        return Kind(*self.random.choice(kinds))

    def container(self, depth):
        hint, make = self.any(depth)
        some = lambda: [make() for _ in range(self.random.randrange(3))]
        kinds = [
            (list[hint], some),
            (tuple[hint, ...], lambda: tuple(some())),
            (tuple[int, hint], lambda: (1, make())),
            (dict[str, hint], lambda: {str(key): each for key, each in enumerate(some())}),
            (Union[hint, None], lambda: self.random.choice([None, make()])),  # noqa: UP007
        ]
        return Kind(*self.random.choice(kinds))

    def alias(self, depth):
        hint, make = self.any(depth)
        aliases = [TypeAliasType(self.name(), hint), Annotated[hint, "doc"]]
        return Kind(
            self.random.choice([*aliases, NewType(self.name(), hint)] if type(hint) is type else aliases),
            make,
        )

    def fields(self, depth):
        return {name: self.any(depth) for name in "abc"[: self.random.randint(1, 3)]}

    def record(self, depth):
        if self.random.random() < 0.1:
            fields = self.fields(depth)
            kind = NamedTuple(self.name(), [(name, each.hint) for name, each in fields.items()])
            return Kind(kind, lambda: kind(*[each.make() for each in fields.values()]))
        return self.library()(self.fields(depth))

    def library(self):
        return self.random.choice([self.dataclass, self.attrs_class, self.struct, self.model, self.model])

    def union(self, depth):
        """The members have the same fields, so only their names tell them apart."""
        fields, define = self.fields(depth), self.library()
        kinds = [define(fields) for _ in range(self.random.randint(2, 3))]
        return Kind(Union[tuple(each.hint for each in kinds)], lambda: self.random.choice(kinds).make())  # noqa: UP007

    def constructed(self, hint, fields, classes=None):
        return Kind(
            hint,
            lambda: self.random.choice(classes or [hint])(
                **{name: each.make() for name, each in fields.items()}
            ),
        )

    def dataclass(self, fields):
        kind = dataclasses.make_dataclass(self.name(), [(name, each.hint) for name, each in fields.items()])
        subclass = dataclasses.make_dataclass(self.name(), [("more", int, 7)], bases=(kind,))
        return self.constructed(kind, fields, [kind, kind, subclass])

    def attrs_class(self, fields):
        hints = {name: each.hint for name, each in fields.items()}
        return self.constructed(attrs.frozen(type(self.name(), (), {"__annotations__": hints})), fields)

    def struct(self, fields):
        hints = [(name, each.hint) for name, each in fields.items()]
        return self.constructed(msgspec.defstruct(self.name(), hints, rename="upper"), fields)

    def model(self, fields):
        alias = self.random.choice([None, None, "alias", "validation_alias", "serialization_alias"])
        defined = {
            name: (each.hint, Field(None, **{alias: name * 2} if alias else {}))
            for name, each in fields.items()
        }
        doubled = Annotated[int, AfterValidator(lambda number: number * 2)]
        config = ConfigDict(strict=self.random.random() < 0.3, extra="forbid", arbitrary_types_allowed=True)
        kind = create_model(self.name(), __config__=config, count=(doubled, 0), **defined)

        def make():
            given = {
                name * (2 if alias in ("alias", "validation_alias") else 1): each.make()
                for name, each in fields.items()
            }
            given["count"] = 1
            return kind(**{key: each for key, each in given.items() if self.random.random() < 0.7})

        return Kind(kind, make)


def send_everywhere(value, hint):
    """Return the value as an argument, a step's result, a signal and a result."""
    app, seen = App("shop"), []

    async def make():
        return value

    async def flow(argument):
        seen[:] = argument, await step(), await current_job.areceive("value", hint)
        return value

    make.__annotations__["return"] = flow.__annotations__["return"] = flow.__annotations__["argument"] = hint
    step, task = app.step(make, retry=NO_RETRY), app.task(flow, durable=True, retry=NO_RETRY, runs_in="trio")
    with app.testing():
        job = task.enqueue(value)
        job.signal("value", value)
        result = job.result()
    return [*seen, result]


@pytest.mark.slow
@pytest.mark.parametrize("first", range(0, 200, 50))
def test_generated_value_arrives_as_it_was_sent_on_every_way(first, caplog, monkeypatch):
    # Otherwise a machine that stalls would cause a warning.
    monkeypatch.setattr("quorker.worker.loops.BLOCKING_SECONDS", float("inf"))
    for seed in range(first, first + 50):
        hint, make = Kinds(seed).any(3)
        value = make()
        assert [*map(portrait, send_everywhere(value, hint))] == [portrait(value)] * 4, (
            f"seed {seed}: {value!r}"
        )
        assert not caplog.text, f"seed {seed}: {value!r}"


@pytest.mark.parametrize("seed", range(40))
def test_generated_object_keeps_its_class_when_the_receiver_prefers_another(seed):
    kinds = Kinds(seed)
    fields, define = kinds.fields(1), kinds.library()
    (own, make), (other, _) = define(fields), define(fields)

    def old(): ...
    def new(): ...

    old.__annotations__["return"], new.__annotations__["return"] = list[own], list[other | own]
    value = [make(), make()]
    assert portrait(typed_result(new, decode_result(packed_result(old, value, 2**16)))) == portrait(value)


@pytest.mark.slow
@pytest.mark.parametrize("first", range(0, 60, 30))
def test_generated_list_means_the_same_at_every_size_up_to_the_limit(first):
    limit, sizes = 4096, []
    for seed in range(first, first + 30):
        kinds = Kinds(seed)
        hint, make = kinds.model(kinds.fields(1))

        def task(items): ...

        task.__annotations__["items"], items = list[hint], [make()]
        with suppress(BadPayload):
            while True:
                packed = packed_arguments(task, [items], {}, limit)
                assert portrait(typed_arguments(task, *decode_call(packed))[0][0]) == portrait(items), seed
                sizes.append(len(packed))
                items += [make() for _ in range(1 + kinds.random.randrange(len(items)))]
    assert max(sizes) > 0.95 * limit
