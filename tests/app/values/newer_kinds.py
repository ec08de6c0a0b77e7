"""Values that 0.12.0 refuses as arguments, each with its annotation. They arrive as they were sent.

This module imports nothing of quorker, so that the release can load it too.
"""

from collections import Counter, OrderedDict, defaultdict
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from ipaddress import IPv4Address
from pathlib import Path, PurePosixPath, PureWindowsPath
from typing import Any, NamedTuple, TypedDict, TypeVar
from uuid import UUID

import pydantic

from tests.support.value_kinds import (
    BERLIN,
    ID,
    NOON,
    Change,
    Charge,
    Color,
    Markup,
    Width,
    in_dataclass,
    in_model,
)

Bound = TypeVar("Bound", bound=Charge)
Rows = TypeVar("Rows", bound=Width)
Either = TypeVar("Either", Color, Charge)
type Ids = OrderedDict[str, UUID]
SINGLES = [
    *(
        ID,
        Decimal("9.90"),
        Decimal("-1E+3"),
        date(1, 1, 1),
        time(1, 2, 3, 4),
        time(1, tzinfo=UTC),
        time(1, tzinfo=BERLIN),
    ),
    *(NOON, NOON.astimezone(UTC), datetime(2027, 1, 2), datetime(2027, 10, 31, 2, 30, tzinfo=BERLIN, fold=1)),
    *(timedelta(0), timedelta(days=-1, microseconds=10), timedelta(seconds=10), timedelta.max, timedelta.min),
    *(Path("/srv/a"), PurePosixPath("a"), PureWindowsPath("C:/a")),
]
MOVED = OrderedDict(a=Charge(1), b=Charge(2))
MOVED.move_to_end("a")


class Upload(TypedDict):
    file: Path
    title: Markup


class Entry(NamedTuple):
    data: Any


NEWER = {
    "single values": (SINGLES, Any),
    "bare UUID": (ID, Any),
    "UUID for a plain annotation": (ID, str),
    "keys": ({ID: 1, date(2027, 1, 1): {Decimal(1): 2}}, dict),
    "dump of a model": ({"id": ID, "lines": [{"price": Decimal("9.90"), "at": NOON}]}, dict[str, Any]),
    "date or text": (date(2027, 1, 1), date | str),
    "single values in a field": in_dataclass(Any, SINGLES),
    "single values in a model": in_model(dict[str, Any], {"all": SINGLES}),
    "single values in a named tuple": (Entry(SINGLES), Entry),
    "single values beside an object": ((Change(name="a"), SINGLES), tuple[Change, Any]),
    "union in a field": in_dataclass(UUID | str, ID),
    "path or text in a field": in_dataclass(Path | str, Path("a")),
    "annotated path": (Path("a.csv"), Path),
    "path or text": ([Path("a"), "a"], list[Path | str]),
    "annotated subclass of str": (Markup("a"), Markup),
    "subclass or text": ([Markup("a"), "a"], list[Markup | str]),
    "subclasses in a TypedDict": ({"file": Path("a"), "title": Markup("a")}, Upload),
    "empty OrderedDict": (OrderedDict(), OrderedDict[str, int] | None),
    "OrderedDict of tuples": (OrderedDict({2: (1,), 1: (2,)}), OrderedDict[int, tuple[int]]),
    "OrderedDict of objects": (OrderedDict(a=Charge(1)), OrderedDict[str, Charge]),
    "alias of an OrderedDict": (OrderedDict(a=ID), Ids),
    "OrderedDict in a field": in_dataclass(OrderedDict[str, datetime], OrderedDict(a=NOON)),
    "reordered dict in a field": in_dataclass(OrderedDict[str, Charge], MOVED),
    "Counter in a field": in_dataclass(Counter[str], Counter("aab")),
    "annotated defaultdict": (defaultdict(list, a=[1]), defaultdict[str, list[int]]),
    "AwareDatetime": (NOON, pydantic.AwareDatetime),
    "annotated URL": (pydantic.HttpUrl("https://shop.example/a"), pydantic.HttpUrl),
    "annotated IP address": (IPv4Address("10.0.0.1"), IPv4Address),
    "bound": (Charge(1), Bound),
    "bound that is a named tuple": (Width(1), Rows),
    "constraints": (Color.RED, Either),
}
