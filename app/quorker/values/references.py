"""Defines the reference that a job carries in place of large arguments or a large result.

A reference names a file below the folder of `App(large_values=...)`, with its size and checksum. It
never names the folder itself, so a job cannot make a process read from any other place.
"""

import re
from typing import Final, NamedTuple, Self

from quorker.errors import BadPayload

MARK: Final = b"\xc1"  # No msgpack value begins with this byte.
PREFIX: Final = MARK + b"large:"
PATH: Final = r"[0-9a-f]{32}/(?:arguments|result)=[A-Za-z0-9_.~%-]+/[0-9a-f]{32}"
_FORMAT: Final = re.compile(PREFIX + rf"({PATH}) (\d{{1,10}}) ([0-9a-f]{{64}})".encode())


class Reference(NamedTuple):
    """Names the file of one large value."""

    path: str
    size: int
    sha256: str

    def __str__(self) -> str:
        return f"<{self.size:,} bytes in {self.path}>"

    def encode(self) -> bytes:
        return PREFIX + f"{self.path} {self.size} {self.sha256}".encode()


def reference_in(packed: bytes | None) -> Reference | None:
    """Return the reference in stored arguments or a stored result, or None if there is none."""
    found = _FORMAT.fullmatch(packed or b"")
    return None if found is None else Reference(found[1].decode(), int(found[2]), found[3].decode())


class LargeValue(bytes):
    """Holds the bytes of a reference to a large value's file, and the encoded value as `data`.

    Code that sends or measures a job sees the short reference, and code that decodes it sees the
    value. `url` is the folder to which the value must be written before its job is enqueued, and
    `seconds` is the App's timeout for that write.
    """

    data: bytes
    url: str
    seconds: float | None

    @classmethod
    def of(cls, reference: bytes, data: bytes, url: str = "", seconds: float | None = None) -> Self:
        value = cls(reference)
        value.data = data
        value.url = url
        value.seconds = seconds
        return value


def refuse_large(args: bytes, what: str) -> None:
    """Raise `BadPayload` if these arguments would need a file."""
    if isinstance(args, LargeValue):
        raise BadPayload(
            f"the arguments of {what} are {len(args.data)} bytes, which is above App(payload_bytes_max=...), "
            f"and it cannot use App(large_values=...): let the task load the data, and pass its key"
        )
