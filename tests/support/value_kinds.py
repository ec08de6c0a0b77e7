"""Kinds of value, each with its annotation and with what must happen when it is sent.

This module imports nothing of quorker, so that released versions can load it too. The jobs
in `tests/released/sleeping/` were made of these values: add kinds, but change none.
"""

import dataclasses
import enum
import ipaddress
import math
import re
import threading
from collections import Counter, OrderedDict, defaultdict, deque, namedtuple
from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import InitVar, dataclass, field
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from decimal import Decimal
from fractions import Fraction
from functools import cached_property
from pathlib import Path
from typing import (
    Annotated,
    Any,
    Generic,
    Literal,
    NamedTuple,
    NewType,
    NotRequired,
    TypeAliasType,
    TypedDict,
    TypeVar,
)
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic
from pydantic import AfterValidator, BaseModel, Field, PrivateAttr, RootModel, create_model

T = TypeVar("T")
BERLIN = ZoneInfo("Europe/Berlin")
NOON = datetime(2027, 3, 27, 12, tzinfo=BERLIN)
ID = UUID(int=7)


class Plan(enum.StrEnum):
    FREE = "free"


class Color(enum.Enum):
    RED = 1


class Size(enum.Enum):
    SMALL = 1


class Level(enum.IntEnum):
    HIGH = 9


class Rights(enum.Flag):
    READ = 1
    WRITE = 2


class Markup(str):
    pass


class SummerZone(tzinfo):
    def utcoffset(self, moment):
        return moment and timedelta(hours=1 + (3 < moment.month < 11))


@dataclass(frozen=True)
class Charge:
    order: int
    cents: int = 0


@dataclass(frozen=True)
class Refund:
    order: int
    cents: int = 0


@dataclass(frozen=True, slots=True)
class CardCharge(Charge):
    card: str = ""


@dataclass
class Yes: ...


@dataclass
class No: ...


@dataclass
class Box(Generic[T]):  # noqa: UP046  # Users write this form too.
    item: T


@dataclass
class Tree:
    children: list[Tree]

    def __post_init__(self):
        for child in self.children:
            child.parent = self


@dataclass
class Page:
    path: str

    def __post_init__(self):
        self.path = "/blog/" + self.path


@dataclass
class Total:
    cents: int

    def __post_init__(self):
        self.cents *= 100
        self.text = f"{self.cents} ct"


@dataclass
class Stamped:
    token: UUID = field(init=False, default_factory=uuid4)


@dataclass
class Salted:
    text: str
    salt: InitVar[str]

    def __post_init__(self, salt):
        self.text += salt


@dataclass
class Cached:
    cents: int

    @cached_property
    def euros(self):
        return self.cents / 100


@attrs.define
class Account:
    number: int
    _balance: Decimal = Decimal(0)


@attrs.define
class Guarded:
    number: int
    _lock: Any = attrs.field(factory=threading.Lock, eq=False, repr=False)


@attrs.frozen
class Tip:
    cents: int = attrs.field(converter=lambda euros: euros * 100)


class Up(msgspec.Struct, frozen=True, rename="upper"):
    floors: int


class Down(msgspec.Struct, frozen=True, rename="upper"):
    floors: int


class Start(msgspec.Struct, tag=True):
    at: datetime


class Stop(msgspec.Struct, tag=True):
    at: datetime


class Row(msgspec.Struct, array_like=True):
    at: datetime
    entry: Charge


class Sparse(msgspec.Struct, omit_defaults=True):
    size: int = 1


class Visit(NamedTuple):
    at: datetime
    entry: Charge | None = None


class Width(NamedTuple):
    size: int


class Height(NamedTuple):
    size: int


class Report(TypedDict):
    at: datetime
    plan: NotRequired[Plan]


class Change(BaseModel):
    name: str | None = None
    email: str | None = None


class Strict(BaseModel, strict=True):
    at: datetime
    ids: tuple[UUID, ...] = ()


class Aliased(BaseModel):
    charge_id: str = Field(validation_alias="chargeId")


class Split(BaseModel):
    tags: list[str]

    @pydantic.field_validator("tags", mode="before")
    @classmethod
    def split(cls, text):
        return text.split(",")


class OneOf(BaseModel):
    card: str | None = None
    iban: str | None = None

    @pydantic.model_validator(mode="after")
    def has_one(self):
        assert len(self.model_fields_set) == 1
        return self


class Cat(BaseModel, extra="forbid", frozen=True):
    pet_name: str = Field(alias="petName")


class Dog(BaseModel, extra="forbid", frozen=True):
    pet_name: str = Field(alias="petName")


class Puppy(Dog):
    weeks: int = 1


class Open(BaseModel, extra="allow"):
    size: int = 1


class Envelope(BaseModel, Generic[T]):  # noqa: UP046  # Users write this form too.
    item: T


class Session(BaseModel):
    user: int
    _seen: int = PrivateAttr(0)


class Masked(BaseModel):
    token: Annotated[str, pydantic.PlainSerializer(lambda _: "***")]


@pydantic.dataclasses.dataclass
class Checked:
    cents: Annotated[int, Field(gt=0)]


UserId = NewType("UserId", UUID)
Entry = TypeAliasType("Entry", Charge | Refund | None)
Several = TypeAliasType("Several", list[T], type_params=(T,))
Nested = TypeAliasType("Nested", "Charge | list[Nested]")
Pair = TypeAliasType("Pair", tuple[int, int])


def with_attributes(record, **attributes):
    for name, value in attributes.items():
        setattr(record, name, value)
    return record


def own(value):
    return value, type(value)


def in_model(hint, value, **options):
    return own(create_model("Holder", item=(hint, Field(**options)))(item=value))


def in_dataclass(hint, value):
    return own(dataclasses.make_dataclass("Holder", [("item", hint)])(value))


EQUAL = {
    "None": (None, Charge | None),
    "bool": own(True),
    "large int": own(2**64 - 1),
    "infinity": own(math.inf),
    "text": own("zäh \0"),
    "bytes": own(b"\xff"),
    "plain containers": ({1: [b"a", {"b": None}], "c": 1.5}, Any),
    "tuple": ((1, "a"), tuple[int, str]),
    "tuples in containers": ({"a": [(1, 2)]}, dict[str, list[tuple[int, ...]]]),
    "set": ({1, 2}, set[int]),
    "frozenset": (frozenset({Plan.FREE}), frozenset[Plan]),
    "abstract set": ({Charge(1)}, AbstractSet[Charge]),
    "Sequence": ([ID], Sequence[UUID]),
    "Mapping": ({ID: Charge(1)}, Mapping[UUID, Charge]),
    "Literal": ("a", Literal["a", "b"]),
    "UUID": own(ID),
    "Decimal": own(Decimal("9.90")),
    "date": own(date(2027, 1, 2)),
    "time": own(time(1, 2, 3, 4, UTC)),
    "timedelta": own(timedelta(days=-1, microseconds=1)),
    "naive datetime": own(datetime(2027, 1, 2)),
    "datetime in UTC": own(NOON.astimezone(UTC)),
    "datetime with an offset": own(NOON.astimezone(timezone(timedelta(minutes=-330)))),
    "datetime in a zone": own(NOON),
    "repeated hour": own(datetime(2027, 10, 31, 2, 30, 0, 1, BERLIN, fold=1)),
    "skipped hour": own(datetime(2027, 3, 28, 2, 30, tzinfo=BERLIN)),
    "zones in containers": ({"a": [NOON, None]}, dict[str, list[datetime | None]]),
    "zone in a set": ({NOON}, set[datetime]),
    "date or datetime": (NOON, date | datetime),
    "Enum": own(Color.RED),
    "StrEnum": own(Plan.FREE),
    "IntEnum": own(Level.HIGH),
    "Flag": own(Rights.READ | Rights.WRITE),
    "second enum of a union": (Size.SMALL, Color | Size),
    "dataclass": own(Charge(1, 2)),
    "first dataclass of a union": (Charge(1), Charge | Refund),
    "second dataclass of a union": (Refund(1), Charge | Refund),
    "dataclass or dict": (Charge(1), dict | Charge),
    "dict or dataclass": ({"order": 1}, Charge | dict),
    "dataclass without fields": (No(), Yes | No),
    "subclass": (CardCharge(1, 2, "visa"), Charge),
    "mixed list": ([Refund(1), Charge(1), CardCharge(1)], list[Charge | Refund]),
    "mixed set": ({Refund(1), Charge(1), Charge(2)}, set[Charge | Refund]),
    "union of lists": ([Refund(1)], list[Charge] | list[Refund]),
    "generic dataclass": (Box(Refund(1)), Box[Charge | Refund]),
    "children that know their parent": own(Tree([Tree([Tree([])])])),
    "__post_init__ changes a field": own(Page("news")),
    "field without init": own(Stamped()),
    "cached property": own(with_attributes(Cached(100), euros=1.0)),
    "zone in a dataclass": in_dataclass(datetime, NOON),
    "zones in a field's list": in_dataclass(list[datetime], [NOON]),
    "path in a dataclass": in_dataclass(Path, Path("/srv/a")),
    "text that could be a path": in_dataclass(Path | str, "a"),
    "alias in a dataclass": in_dataclass(Entry, Refund(1)),
    "private attrs field": own(Account(1, Decimal(5))),
    "private attrs field that is no data": own(Guarded(1)),
    "attrs converter": own(Tip(5)),
    "struct": (Down(2), Up | Down),
    "tagged struct": (Stop(NOON), Start | Stop),
    "array-like struct": own(Row(NOON, Charge(1))),
    "struct without defaults": own(Sparse()),
    "named tuple": own(Visit(NOON, Charge(1))),
    "untyped named tuple": own(namedtuple("Spot", "x y")(1, 2)),  # noqa: PYI024
    "second named tuple of a union": (Height(1), Width | Height),
    "TypedDict": ({"at": NOON, "plan": Plan.FREE, "more": 1}, Report),
    "NewType": (ID, UserId),
    "alias": (Refund(1), Entry),
    "annotated alias": (Refund(1), Annotated[Entry, "doc"]),
    "generic alias": ([Refund(1)], Several[Entry]),
    "recursive alias": ([Charge(1), [[Charge(2)]]], Nested),
    "alias of a tuple": ((1, 2), Pair),
    "unset fields": own(Change(name="Anna")),
    "field set to its default": own(Change(email=None)),
    "unset fields inside a model": in_model(dict[str, list[Change]], {"a": [Change(name="b")]}),
    "unset fields inside a dataclass": in_dataclass(Change, Change()),
    "unset field with a factory": own(create_model("Keyed", key=(UUID, Field(default_factory=uuid4)))()),
    "validator that counts set fields": own(OneOf(card="1")),
    "strict model": own(Strict(at=NOON, ids=(ID,))),
    "validation alias": own(Aliased(chargeId="c1")),
    "serialization alias": in_model(int, 1, serialization_alias="Item"),
    "validator that takes text": own(Split(tags="a,b")),
    "such a model inside a dataclass": in_dataclass(list[Split], [Split(tags="a")]),
    "such a model inside a model": in_model(Aliased | None, Aliased(chargeId="c1")),
    "converting validator": in_model(Annotated[int, AfterValidator(lambda euros: euros * 100)], 5),
    "second model of a union": (Dog(petName="rex"), Cat | Dog),
    "subclass of a model": (Puppy(petName="bo"), Cat | Dog),
    "union inside a model": in_model(list[Cat | Dog], [Dog(petName="a"), Cat(petName="b")]),
    "extra fields": own(Open(more=[1])),
    "generic model": own(Envelope[Change](item=Change())),
    "root model of a list": own(RootModel[list[Change]]([Change()])),
    "root model of a model": own(RootModel[Change](Change())),
    "pydantic dataclass": own(Checked(1)),
    "zone in a model": in_model(datetime, NOON),
    "path in a model": in_model(Path, "/srv/a"),
    "path in a strict model": in_model(Path, Path("a"), strict=True),
    "IP address": in_model(ipaddress.IPv4Address, "10.0.0.1"),
    "URL": in_model(pydantic.HttpUrl, "https://shop.example/a"),
    "pattern": in_model(re.Pattern, "a+"),
    "deque in a model": in_model(deque[int], [1]),
    "JSON text": in_model(pydantic.Json[list[int]], "[1]"),
    "secret text": in_model(pydantic.SecretStr, "hunter2"),
    "secret bytes": in_model(list[pydantic.SecretBytes], [b"\xff"]),
}
REFUSED = {
    "NaN": own(math.nan),
    "huge int": own(2**64),
    "lone surrogate": own("\ud800"),
    "complex": own(1j),
    "Fraction": own(Fraction(1, 3)),
    "path": own(Path("a")),
    "deque": (deque([1]), deque[int]),
    "tuple as a key": ({(1, 2): 3}, dict[tuple[int, int], int]),
    "object without an annotation": (Charge(1), Any),
    "datetime for a date": (NOON, date),
    "field of the wrong type": own(Charge("one")),
    "list above its length": ([Charge(1)] * 2, Annotated[list[Charge], msgspec.Meta(max_length=1)]),
    "required InitVar": own(Salted("a", "b")),
    "attribute that follows a changed field": own(Total(5)),
    "key of the second enum": ({Size.SMALL: 1}, dict[Color | Size, int]),
    "required field that is excluded": in_model(str, "a", exclude=True),
}
WARNED = {
    "tuple without an annotation": ((1, 2), Any),
    "named tuple without an annotation": (Width(1), Any),
    "IntEnum without an annotation": ([Level.HIGH], Any),
    "bytearray": own(bytearray(b"a")),
    "OrderedDict": own(OrderedDict(a=1)),
    "Counter": (Counter("aa"), Counter[str]),
    "tuple inside a Sequence of anything": (((1,),), Sequence[Any]),
    "UUID or text": (ID, UUID | str),
    "set or list": ({1}, list[int] | set[int]),
    "first enum of a union with equal values": (Color.RED, Color | Size),
    "unrelated class with the same fields": (Refund(1), Charge),
    "dict with a key that is no field": ({"order": 1, "note": ""}, Charge),
    "object in a field without a type": in_dataclass(Any, Charge(1)),
    "attribute that is no field": own(with_attributes(Cached(1), note="a")),
    "private attribute of a model": own(with_attributes(Session(user=1), _seen=5)),
    "excluded field": in_model(str, "a", exclude=True, default=""),
    "masking serializer": own(Masked(token="a")),
    "zone of another library": own(NOON.replace(tzinfo=SummerZone())),
    "time in a zone": own(time(12, tzinfo=BERLIN)),
    "zone in a key": ({NOON: 1}, dict[datetime, int]),
    "text that does not fit a NewType": ("ann", UserId),
}
CONVERTED = {
    "dict for a dataclass": ({"order": 1}, Charge, Charge(1)),
    "text for a UUID": (str(ID), UUID, ID),
    "tuple for a Sequence": ((1, 2), Sequence[int], [1, 2]),
    "tuple for a Sequence of objects": ((Charge(1),), Sequence[Charge] | None, [Charge(1)]),
    "StrEnum for a str": (Plan.FREE, str, Plan.FREE.value),
    "IntEnum in a list of ints": ([Level.HIGH], list[int], [Level.HIGH.value]),
    "subclass of str": (Markup("a"), str, "a"),
    "defaultdict": (defaultdict(list), dict[str, list[int]], {}),
    "Counter for a Mapping": (Counter("aa"), Mapping[str, int], {"a": 2}),
    "list for a tuple": ([1], tuple[int], (1,)),
}
"""Plain data becomes the annotated type without a warning, as the command line needs it to."""


def portrait(value, parents=()):
    """Return all that a test compares of a value. It is independent of the product's comparison."""
    kind, inside = type(value), (*parents, id(value))
    if id(value) in parents:
        return "a parent"
    if isinstance(value, dict):
        return kind, [
            (portrait(key), portrait(each, inside)) for key, each in sorted(value.items(), key=repr)
        ]
    if isinstance(value, (list, tuple, deque)):
        return kind, [portrait(each, inside) for each in value]
    if isinstance(value, (set, frozenset)):
        return kind, sorted(map(portrait, value), key=repr)
    if isinstance(value, datetime):
        return value.isoformat(), getattr(value.tzinfo, "key", None), (value + timedelta(days=99)).utcoffset()
    if hasattr(value, "get_secret_value"):
        return kind, value.get_secret_value()
    if isinstance(value, BaseModel):
        state = {**vars(value), **(value.model_extra or {}), **(value.__pydantic_private__ or {})}
        return kind, portrait(state, inside), sorted(value.model_fields_set)
    if isinstance(value, msgspec.Struct):
        return kind, portrait(msgspec.structs.asdict(value), inside)
    if attrs.has(kind):
        return kind, [portrait(getattr(value, each.name), inside) for each in attrs.fields(kind) if each.eq]
    if dataclasses.is_dataclass(value):
        names = {*[each.name for each in dataclasses.fields(value)], *getattr(value, "__dict__", ())}
        return kind, portrait({name: getattr(value, name) for name in names - {"euros"}}, inside)
    return kind, repr(value) if not isinstance(value, time) else (value.isoformat(), str(value.tzinfo))
