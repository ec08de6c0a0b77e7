"""Sends what libraries return as an argument, a field, a result, a step's result and a signal.

`test_real_values.py` runs this file, with a PostgreSQL server in the variables PGHOST and so on.
"""

import asyncio
import dataclasses
import json
import math
import sys
import types
from collections import OrderedDict, UserList, deque, namedtuple
from contextlib import closing
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

import asyncpg
import attrs
import django
import freezegun
import numpy as np
import pandas as pd
import psycopg
import psycopg2
import pydantic
import pytest
import sqlalchemy
from django.conf import settings
from psycopg.rows import dict_row, namedtuple_row
from sqlalchemy import orm
from sqlalchemy.dialects.postgresql import JSONB
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from quorker import NO_RETRY, App, BadPayload, current_job
from quorker.values.differences import is_plain

django_app = App("site")
sys.modules["site_jobs"] = types.SimpleNamespace(app=django_app)
settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres"}},
    TASKS={
        "default": {"BACKEND": "quorker.contrib.django.QuorkerBackend", "OPTIONS": {"app": "site_jobs:app"}},
        "immediate": {"BACKEND": "django.tasks.backends.immediate.ImmediateBackend"},
    },
    TIME_ZONE="Europe/Berlin",
)
django.setup()

from django import forms
from django.db import models
from django.http import QueryDict
from django.tasks import task
from django.template import Context, Engine
from django.utils.translation import gettext_lazy
from rest_framework import serializers

ID = UUID(int=7)
NOON = datetime(2027, 3, 27, 12, tzinfo=ZoneInfo("Europe/Berlin"))
ROW = {
    "id": ID,
    "total": Decimal("9.90"),
    "at": NOON.astimezone(UTC),
    "day": date(2027, 3, 27),
    "hour": time(12, 30),
    "term": timedelta(days=30),
    "notes": {"tags": ["a"]},
}
TYPES = {name: type(value) for name, value in ROW.items()}
SELECT = "select * from invoice"


class Base(orm.DeclarativeBase): ...


class Invoice(Base):
    __tablename__ = "invoice"
    id: orm.Mapped[UUID] = orm.mapped_column(primary_key=True)
    total: orm.Mapped[Decimal]
    at: orm.Mapped[datetime] = orm.mapped_column(sqlalchemy.DateTime(timezone=True))
    day: orm.Mapped[date]
    hour: orm.Mapped[time]
    term: orm.Mapped[timedelta]
    notes: orm.Mapped[dict] = orm.mapped_column(JSONB)


class DjangoInvoice(models.Model):
    id = models.UUIDField(primary_key=True)
    total = models.DecimalField(max_digits=5, decimal_places=2)
    at = models.DateTimeField()
    day = models.DateField()
    hour = models.TimeField()
    term = models.DurationField()
    notes = models.JSONField()

    class Meta:
        app_label = "shop"
        db_table = "invoice"


class InvoiceSerializer(serializers.ModelSerializer):
    class Meta:
        model = DjangoInvoice
        fields = "__all__"
        extra_kwargs = {"id": {"validators": []}}  # noqa: RUF012


class InvoiceForm(forms.Form):
    id = forms.UUIDField()
    total = forms.DecimalField()
    at = forms.DateTimeField()


class Plan(models.TextChoices):
    FREE = "free"


Model = pydantic.create_model("Model", __config__={"from_attributes": True}, **TYPES)
Record = dataclasses.make_dataclass("Record", TYPES.items())
Attrs = attrs.make_class("Attrs", {name: attrs.field(type=kind) for name, kind in TYPES.items()})
Loose = dataclasses.make_dataclass("Loose", [("item", Any)])


async def load_with_asyncpg():
    engine = create_async_engine("postgresql+asyncpg://")
    async with engine.begin() as connection:
        await connection.run_sync(Base.metadata.create_all)
    async with AsyncSession(engine) as session:
        session.add(Invoice(**ROW))
        await session.commit()
        row = (await session.execute(sqlalchemy.select(Invoice.__table__))).one()
        invoice = (await session.scalars(sqlalchemy.select(Invoice))).one()
    await engine.dispose()
    connection = await asyncpg.connect()
    record = await connection.fetchrow("select id, total, at, day, hour, term from invoice")
    await connection.close()
    return record, row, invoice


def load_with_psycopg(**options):
    with psycopg.connect(options="-c timezone=Europe/Berlin", **options) as connection:
        return connection.execute(SELECT).fetchone()


def load_with_psycopg2():
    with closing(psycopg2.connect("")) as connection, connection.cursor() as cursor:
        cursor.execute("select total, day, 'ab'::bytea from invoice")
        return cursor.fetchone()


def validated(checker):
    assert checker.is_valid(), checker.errors
    return checker


record, sql_row, invoice = asyncio.run(load_with_asyncpg())
serialized = InvoiceSerializer(DjangoInvoice.objects.get()).data
incomplete = InvoiceSerializer(data={**serialized, "total": "x"})
incomplete.is_valid()
html = Engine().from_string("<b>{{ name }}</b>").render(Context({"name": "Ann"}))
frame = pd.DataFrame({"count": [2], "share": [0.5], "at": [NOON], "term": [ROW["term"]]})
with freezegun.freeze_time(NOON):
    frozen = datetime.now(NOON.tzinfo), date.today()
LOCAL_ROW = ROW | {"at": NOON}
TEXTS = {"id": str(ID), "total": "9.90", "at": NOON.isoformat(), "day": "2027-03-27", "hour": "12:30:00"}
TEXTS |= {"term": "30 00:00:00", "notes": ROW["notes"]}

VALUES = {
    # name: the value, its usual annotation, and what must arrive
    "UUID of asyncpg": (record["id"], UUID, ID),
    "row of asyncpg": (dict(record), dict, {name: ROW[name] for name in dict(record)}),
    "id of SQLAlchemy": (invoice.id, UUID, ID),
    "row of SQLAlchemy": (sql_row._asdict(), dict[str, Any], ROW),
    "model of a row": (Model.model_validate(invoice), Model, Model(**ROW)),
    "dataclass of a row": (Record(**sql_row._asdict()), Record, Record(**ROW)),
    "attrs of a row": (Attrs(**sql_row._asdict()), Attrs, Attrs(**ROW)),
    "attrs.asdict": (attrs.asdict(Attrs(**sql_row._asdict())), dict, ROW),
    "model_dump": (Model.model_validate(invoice).model_dump(), dict, ROW),
    "tuple of psycopg": (load_with_psycopg(), list, [*LOCAL_ROW.values()]),
    "dict of psycopg": (load_with_psycopg(row_factory=dict_row), dict, LOCAL_ROW),
    "tuple of psycopg2": (load_with_psycopg2(), list, [ROW["total"], ROW["day"], b"ab"]),
    "values of Django": (list(DjangoInvoice.objects.values()), list[dict], [ROW]),
    "choice of Django": (Plan.FREE, str, "free"),
    "data of a serializer": (serialized, dict, TEXTS),
    "data of many": (InvoiceSerializer(DjangoInvoice.objects.all(), many=True).data, list, [TEXTS]),
    "validated data": (validated(InvoiceSerializer(data=serialized)).validated_data, dict, LOCAL_ROW),
    "errors of a serializer": (incomplete.errors, dict, {"total": ["A valid number is required."]}),
    "cleaned data": (
        validated(InvoiceForm({"id": str(ID), "total": "9.90", "at": "2027-03-27 12:00"})).cleaned_data,
        dict,
        {"id": ID, "total": ROW["total"], "at": NOON},
    ),
    "errors of a form": (
        InvoiceForm({"id": ID, "at": NOON}).errors,
        dict,
        {"total": ["This field is required."]},
    ),
    "form data": (QueryDict("size=S"), dict, {"size": "S"}),
    "rendered template": (html, str, "<b>Ann</b>"),
    "float64": (np.mean([1, 2]), float, 1.5),
    "float32": (np.float32(0.5), float, 0.5),
    "int64": (np.sum([1, 2]), int, 3),
    "bool of NumPy": (np.any([1]), bool, True),
    "text of NumPy": (np.array(["a"])[0], str, "a"),
    "Timestamp": (frame["at"][0], datetime, NOON),
    "Timedelta": (frame["term"][0], timedelta, ROW["term"]),
    "records of pandas": (
        frame.to_dict("records"),
        list,
        [{"count": 2, "share": 0.5, "at": NOON, "term": ROW["term"]}],
    ),
    "frozen datetime": (frozen[0], datetime, NOON),
    "frozen date": (frozen[1], date, ROW["day"]),
}
REFUSED = {
    "record of asyncpg": record,
    "Row of SQLAlchemy": sql_row,
    "RowMapping": sql_row._mapping,
    "named tuple of psycopg": load_with_psycopg(row_factory=namedtuple_row),
    "QuerySet": DjangoInvoice.objects.values_list("id", flat=True),
    "instance of Django": DjangoInvoice.objects.get(),
    "lazy translation": gettext_lazy("Hello"),
    "form data with several values": QueryDict("size=S&size=M"),
    "array": np.arange(2),
    "Series": frame["count"],
    "DataFrame": frame,
    "NaT": pd.NaT,
    "NA": pd.NA,
    "nanoseconds": pd.Timestamp("2027-03-27 12:00:00.000000001"),
}


def described(value):
    """Return the classes and the data of a value. `==` would accept a subclass or another zone."""
    if isinstance(value, dict):
        return type(value), {key: described(each) for key, each in value.items()}
    if isinstance(value, list):
        return type(value), [*map(described, value)]
    if isinstance(value, Model | Record | Attrs):
        return type(value), [described(getattr(value, name)) for name in TYPES]
    return type(value), value, getattr(getattr(value, "tzinfo", None), "key", None)


def sent_everywhere(value, hint):
    """Return the value as an argument, as a step's result, and as a result."""
    app, seen = App("shop", runs_in="thread"), []

    def load(_passed):
        return value

    def flow(argument):
        # A step copies its arguments, and only a query in the body could give it a memoryview.
        seen[:] = argument, step(argument if "<memory at" in repr(value) else value)
        return value

    load.__annotations__["return"] = flow.__annotations__["return"] = flow.__annotations__["argument"] = hint
    step, job = app.step(load, retry=NO_RETRY), app.task(flow, durable=True, retry=NO_RETRY)
    with app.testing():
        result = job.enqueue(value).result()
    return [*seen, result]


def signalled(value, hint):
    app, seen = App("shop", runs_in="thread"), []

    @app.task(durable=True, retry=NO_RETRY)
    def flow():
        seen[:] = [current_job.receive("value", hint)]

    with app.testing():
        job = flow.enqueue()
        job.signal("value", value)
        job.result()
    return seen[0]


@pytest.mark.parametrize("name", VALUES)
def test_value_arrives_with_its_annotation_and_in_a_field(name, caplog):
    value, hint, expected = VALUES[name]
    assert [*map(described, sent_everywhere(value, hint))] == [described(expected)] * 3
    holder = dataclasses.make_dataclass("Holder", [("item", hint)])
    arrived = sent_everywhere(holder(value), holder)
    assert [described(each.item) for each in arrived] == [described(expected)] * 3
    assert not [each for each in caplog.records if each.name == "quorker.tasks"]


@pytest.mark.parametrize(
    "name", [name for name, (_, hint, _) in VALUES.items() if hint not in (Model, Record, Attrs)]
)
def test_value_arrives_without_an_annotation(name):
    value, _, expected = VALUES[name]
    assert [*map(described, sent_everywhere(value, Any))] == [described(expected)] * 3
    arrived = sent_everywhere(Loose(value), Loose)
    assert [described(each.item) for each in arrived] == [described(expected)] * 3


@pytest.mark.parametrize("name", VALUES)
def test_field_of_a_signal_arrives_with_its_exact_type_and_otherwise_may_be_refused(name):
    value, hint, expected = VALUES[name]
    if name == "errors of a form":
        with pytest.raises(BadPayload, match=r"pass list\(value\)"):
            signalled(Loose(value), Loose)
        value = {key: list(each) for key, each in value.items()}
    typed = dataclasses.make_dataclass("Typed", [("item", exact_type(expected))])
    item = signalled(typed(value), typed).item
    assert described([*item] if type(item) is tuple else item) == described(expected)
    if is_plain(expected):
        assert described(signalled(Loose(value), Loose).item) == described(expected)
    elif hint not in (Model, Record, Attrs):
        with pytest.raises(BadPayload, match="annotate its field with only its class"):
            signalled(Loose(value), Loose)


@pytest.mark.parametrize("name", VALUES)
def test_signal_arrives_as_the_type_that_its_receiver_gives(name):
    value, _, expected = VALUES[name]
    arrived = signalled(value, exact_type(expected))
    assert described([*arrived] if type(arrived) is tuple else arrived) == described(expected)


def exact_type(value):
    """Return the annotation that describes each part of a value."""
    if type(value) is dict:
        return TypedDict("Keys", {key: exact_type(each) for key, each in value.items()})
    if type(value) is list:
        return list[exact_type(value[0])] if len(value) == 1 else tuple[*map(exact_type, value)]
    return type(value)


@pytest.mark.parametrize("name", ["frozen datetime", "frozen date", "dataclass of a row", "validated data"])
def test_value_arrives_while_the_clock_is_frozen(name):
    value, hint, expected = VALUES[name]
    with freezegun.freeze_time(NOON, tick=True, real_asyncio=True):
        for annotation in (hint, {"frozen datetime": datetime, "frozen date": date}.get(name, hint)):
            arrived = sent_everywhere(value, annotation)
            assert arrived == [expected] * 3
            assert [getattr(each, "tzinfo", None) for each in arrived] == [
                getattr(expected, "tzinfo", None)
            ] * 3


@pytest.mark.parametrize("name", REFUSED)
def test_refused_value_arrives_once_its_remedy_is_carried_out(name):
    with pytest.raises(BadPayload, match="pass ") as raised:
        sent_everywhere(REFUSED[name], Any)
    code = str(raised.value).rpartition("pass ")[2].partition(", and ")[0]
    instead = eval(code, {"value": REFUSED[name]})
    assert sent_everywhere(instead, Any) == [instead] * 3


# ---------------------------------------- django.tasks


@task
def echo(value):
    return value


@task
def make(name):
    return FOR_DJANGO[name]


FOR_DJANGO = {
    **{name: VALUES[name][0] for name in ("data of a serializer", "data of many", "errors of a serializer")},
    **{name: VALUES[name][0] for name in ("rendered template", "form data", "float64", "choice of Django")},
    "errors of a form": InvoiceForm({}).errors,
    "other mappings": [OrderedDict(a=1), types.MappingProxyType({1: 2})],
    "other sequences": [range(2), deque([1]), UserList([1]), namedtuple("Spot", "x y")(1, 2)],  # noqa: PYI024
    "huge int": 2**128,
    "NaN": [math.nan],
    "lone surrogate": "\ud800",
}


@pytest.mark.parametrize("name", FOR_DJANGO)
def test_task_of_django_accepts_what_its_own_backend_accepts(name):
    expected = echo.using(backend="immediate").enqueue(FOR_DJANGO[name]).return_value
    with django_app.testing() as store:
        results = [echo.enqueue(FOR_DJANGO[name]), make.enqueue(name)]
        store.drain()
        for result in results:
            result.refresh()
            assert json.dumps(result.return_value) == json.dumps(expected)


@pytest.mark.parametrize(
    ("value", "instead"),
    [
        (ID, str(ID)),
        (QueryDict("a=1&a=2"), {"a": ["1", "2"]}),
        (gettext_lazy("Hi"), "Hi"),
        ({1}, [1]),
        (np.int64(1), 1),
    ],
)
def test_task_of_django_refuses_other_values_with_a_remedy(value, instead):
    with django_app.testing():
        with pytest.raises(BadPayload, match=r"^args\[0\].*pass ") as raised:
            echo.enqueue(value)
        assert echo.enqueue(eval(str(raised.value).rpartition("pass ")[2], {"value": value})).args == [
            instead
        ]
