"""Converts parameters and rows of the common types, for the story and for a workload's queries."""

import json
import struct
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import partial
from typing import Final
from uuid import UUID

from quorker_core.errors import InvalidInput

# These ids are the same in all versions.
BOOL = 16
BYTEA = 17
NUMERIC = 1700
UUID_TYPE = 2950
JSON = 114
JSONB = 3802
DATE = 1082
TIME = 1083
TIMESTAMP = 1114
TIMESTAMPTZ = 1184
INTEGERS = (20, 21, 23, 26)
FLOAT4 = 700
FLOAT8 = 701
ORIGIN: Final = datetime(2000, 1, 1, tzinfo=UTC)
NEGATIVE: Final = 0x4000
_integer: Final = partial(int.from_bytes, signed=True)


def _numeric(data: bytes) -> Decimal:
    """Read a number whose digits have the base 10,000."""
    count, weight, sign, scale, *digits = struct.unpack(f"!{len(data) // 2}h", data)
    if sign not in (0, NEGATIVE):
        raise ValueError("the number is not finite")
    value = Decimal(
        f"{'-' if sign else ''}0{''.join(f'{each:04}' for each in digits)}e{4 * (weight + 1 - count)}"
    )
    return Decimal(f"{value:.{scale}f}")


def _timestamp(data: bytes) -> datetime:
    return ORIGIN + timedelta(microseconds=_integer(data))


FROM_TEXT: Final[dict[int, Callable[[str], object]]] = {
    **dict.fromkeys(INTEGERS, int),
    **dict.fromkeys((FLOAT4, FLOAT8), float),
    **dict.fromkeys((JSON, JSONB), json.loads),
    **dict.fromkeys((TIMESTAMP, TIMESTAMPTZ), datetime.fromisoformat),
    BOOL: {"t": True, "f": False}.__getitem__,
    BYTEA: lambda text: bytes.fromhex(text[2:]),
    DATE: date.fromisoformat,
    NUMERIC: Decimal,
    TIME: time.fromisoformat,
    UUID_TYPE: UUID,
}
FROM_BINARY: Final[dict[int, Callable[[bytes], object]]] = {
    **dict.fromkeys(INTEGERS, _integer),
    BOOL: any,
    BYTEA: bytes,
    DATE: lambda data: ORIGIN.date() + timedelta(days=_integer(data)),
    FLOAT4: lambda data: struct.unpack("!f", data)[0],
    FLOAT8: lambda data: struct.unpack("!d", data)[0],
    JSONB: lambda data: json.loads(data[1:]),
    NUMERIC: _numeric,
    TIMESTAMP: lambda data: _timestamp(data).replace(tzinfo=None),
    TIMESTAMPTZ: _timestamp,
    UUID_TYPE: lambda data: UUID(bytes=data),
}


def decoded(
    values: Sequence[bytes | None], types: Sequence[int], formats: Sequence[int] = ()
) -> tuple[object, ...]:
    """Return a row or the parameters of a call. A single format applies to all values."""
    unknown = [0] * len(values)
    all_formats = [*formats] * len(values) if len(formats) == 1 else [*formats, *unknown]
    return tuple(map(_decoded, values, [*types, *unknown], all_formats, strict=False))


def _decoded(data: bytes | None, kind: int, is_binary: int) -> object:
    """Keep other types as they came, and also values that Python lacks, such as 'infinity'."""
    if data is None:
        return None
    text = data.decode(errors="replace")
    with suppress(KeyError, ValueError, ArithmeticError, RecursionError, struct.error):
        return FROM_BINARY[kind](data) if is_binary else FROM_TEXT[kind](text)
    return data if is_binary and 0 in data else text


def encoded(value: object) -> bytes | None:
    """Return a parameter as text. Raises `InvalidInput`."""
    if isinstance(value, bytes):
        return b"\\x" + value.hex().encode()
    if isinstance(value, str | int | float | Decimal | UUID | date | time):
        return str(value).encode()
    if value is None:
        return None
    raise InvalidInput(
        f"a parameter is {value!r:.80}: pass a string, bytes, a number, a UUID, a date or None"
    )
