"""Reads and writes messages, by "Frontend/Backend Protocol" in PostgreSQL's manual."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

# What a client sends. Its first message has no kind.
STARTUP = ""
QUERY = "Q"
FUNCTION_CALL = "F"
TERMINATE = "X"
PARSE = "P"
BIND = "B"
DESCRIBE = "D"
EXECUTE = "E"
CLOSE = "C"
FLUSH = "H"
SYNC = "S"
COPY_DATA = "d"
COPY_DONE = "c"
COPY_FAIL = "f"

# What the server sends.
READY = "Z"
ERROR = "E"
NOTIFICATION = "A"
BACKEND_KEY = "K"
SETTING = "S"
PARSED = "1"
BOUND = "2"
CLOSED = "3"
PARAMETER_TYPES = "t"
COLUMNS = "T"
NO_COLUMNS = "n"
ROW = "D"
COMPLETE = "C"
EMPTY = "I"
SUSPENDED = "s"
COPY_BEGINS = "G"

LAST_REPLIES: Final = {
    **dict.fromkeys((STARTUP, QUERY, FUNCTION_CALL, SYNC), (READY,)),
    PARSE: (PARSED,),
    BIND: (BOUND,),
    DESCRIBE: (COLUMNS, NO_COLUMNS),
    EXECUTE: (COMPLETE, EMPTY, SUSPENDED),
    CLOSE: (CLOSED,),
}
"""Holds, for each request that has an answer, the replies that complete it."""
# two bodies of READY
IDLE: Final = b"I"
FAILED: Final = b"E"
# the fields of ERROR
CODE: Final = "C"
MESSAGE: Final = "M"
DETAIL: Final = "D"
CONTEXT: Final = "W"
# how STARTUP begins
VERSION_3: Final = 3 << 16
CANCEL: Final = 80_877_102
ENCRYPTIONS: Final = (80_877_103, 80_877_104)

STARTUP_BYTES: Final = range(8, 10_001)
NO_ENCRYPTION: Final = b"N"


@dataclass(slots=True)
class Statement:
    """Holds SQL as the client wrote it, and the ids of its types as far as they are known."""

    sql: str
    sets_timeout: bool = False
    parameter_types: list[int] = field(default_factory=list[int])
    column_types: list[int] = field(default_factory=list[int])


class Call(NamedTuple):
    """Holds a statement with its parameters. A format is 0 for text, and 1 for binary."""

    statement: Statement
    parameter_formats: Sequence[int] = ()
    parameters: Sequence[bytes | None] = ()
    column_formats: Sequence[int] = ()


class Message(NamedTuple):
    kind: str
    body: bytes = b""
    call: Call | None = None  # what a request refers to

    def packed(self) -> bytes:
        return self.kind.encode("latin-1") + number(len(self.body) + 4) + self.body


COMMITTED: Final = Message(COMPLETE, b"COMMIT\0")


def take(buffer: bytearray, *, has_kind: bool = True) -> Message | None:
    """Remove and return the first message, if it is complete."""
    head = int(has_kind)
    end = head + max(4, int.from_bytes(buffer[head : head + 4]))
    if len(buffer) < end:
        return None
    message = Message(buffer[:head].decode("latin-1"), bytes(buffer[head + 4 : end]))
    del buffer[:end]
    return message


class Reader:
    """Reads the fields of a body. Past the end they are empty, and the server will complain."""

    def __init__(self, body: bytes) -> None:
        self._body = body
        self._at = 0

    def take(self, size: int) -> bytes:
        self._at += size
        return self._body[self._at - size : self._at]

    def rest(self) -> bytes:
        return self._body[self._at :]

    def number(self, size: int = 4) -> int:
        return int.from_bytes(self.take(size))

    def numbers(self, size: int) -> list[int]:
        return [self.number(size) for _ in range(self.number(2))]

    def text(self) -> str:
        end = max(self._at, self._body.find(0, self._at))
        return self.take(end + 1 - self._at)[:-1].decode(errors="surrogateescape")

    def values(self) -> list[bytes | None]:
        sizes = (int.from_bytes(self.take(4), signed=True) for _ in range(self.number(2)))
        return [None if size < 0 else self.take(size) for size in sizes]

    def column_types(self) -> list[int]:
        types = list[int]()
        for _ in range(self.number(2)):
            self.text()
            types.append(int.from_bytes(self.take(18)[6:10]))
        return types

    def fields(self) -> dict[str, str]:
        return {each[0]: each[1:] for each in iter(self.text, "")}

    def parameters(self) -> dict[str, str]:
        return {name: self.text() for name in iter(self.text, "")}


def number(value: int, size: int = 4) -> bytes:
    return value.to_bytes(size, signed=value < 0)


def texts(*values: str) -> bytes:
    return b"".join(each.encode(errors="surrogateescape") + b"\0" for each in values)


def startup(parameters: Mapping[str, str], version: int = VERSION_3) -> Message:
    return Message(
        STARTUP, number(version) + texts(*(each for pair in parameters.items() for each in pair), "")
    )


def with_fields(kind: str, fields: Mapping[str, str]) -> Message:
    return Message(kind, texts(*(name + value for name, value in fields.items()), ""))


def extended_query(name: str, sql: str, parameters: Sequence[bytes | None] = ()) -> list[Message]:
    """Return the requests that run a statement under this name, without the final SYNC."""
    values = b"".join(number(-1) if each is None else number(len(each)) + each for each in parameters)
    none = number(0, 2)
    return [
        Message(PARSE, texts(name, sql) + none),
        Message(BIND, texts(name, name) + none + number(len(parameters), 2) + values + none),
        Message(DESCRIBE, b"P" + texts(name)),
        Message(EXECUTE, texts(name) + number(0)),
        Message(CLOSE, b"P" + texts(name)),
        Message(CLOSE, b"S" + texts(name)),
    ]
