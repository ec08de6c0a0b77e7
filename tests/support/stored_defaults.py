"""Defaults that hold a real clock function, because this module is imported before any run."""

import functools
import time
import uuid
from collections import defaultdict
from dataclasses import dataclass, field
from datetime import UTC, date, datetime

import attrs
import msgspec
import pydantic
import sqlalchemy


@dataclass
class Plain:
    at: float = field(default_factory=time.time)
    ns: int = field(default_factory=time.time_ns)
    moment: datetime = field(default_factory=datetime.now)
    day: date = field(default_factory=date.today)
    id: uuid.UUID = field(default_factory=uuid.uuid7)


@attrs.define
class WithAttrs:
    at: float = attrs.Factory(time.time)


class Inner(pydantic.BaseModel):
    moment: datetime = pydantic.Field(default_factory=datetime.now)


class Model(pydantic.BaseModel):
    at: float = pydantic.Field(default_factory=time.time)
    inner: Inner


class Struct(msgspec.Struct):
    moment: datetime = msgspec.field(default_factory=functools.partial(datetime.now, tz=UTC))


class Moment(datetime):
    pass


COLUMN = sqlalchemy.Column("moment", sqlalchemy.DateTime, default=datetime.now)
FIRST_SEEN = defaultdict(time.time)


def by_position(now=time.time, parts=time.gmtime):
    assert parts().tm_year == parts(now()).tm_year
    return now()


def by_keyword(*, now=Moment.now):
    assert type(now()) is Moment
    return now(UTC).timestamp()


def by_uuid1(new=uuid.uuid1, sortable=uuid.uuid6):
    assert new(node=7).node == 7
    return sortable().time / 1e7 - 141_427 * 86_400


def slept(clock=time.monotonic, sleep=time.sleep):
    began = clock()
    sleep(10)
    return clock() - began


READERS = {
    "dataclass": lambda: Plain().at,
    "nanoseconds": lambda: Plain().ns / 1e9,
    "datetime": lambda: Plain().moment.timestamp(),
    "uuid7": lambda: Plain().id.time / 1000,
    "uuid6": by_uuid1,
    "attrs": lambda: WithAttrs().at,
    "pydantic": lambda: Model(inner={}).at,
    "nested pydantic": lambda: Model(inner={}).inner.moment.timestamp(),
    "msgspec": lambda: Struct().moment.timestamp(),
    "sqlalchemy": lambda: COLUMN.default.arg(None).timestamp(),
    "defaultdict": lambda: FIRST_SEEN.copy()["new"],
    "argument": by_position,
    "keyword": by_keyword,
}


def wrong_readers():
    """Return the defaults that disagree with the clock that a direct call reads."""
    wrong = [name for name, read in READERS.items() if abs(read() - time.time()) > 5]
    return wrong + ["date"] * (abs(Plain().day - date.today()).days > 1)
