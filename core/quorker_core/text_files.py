"""Decodes small text files in the encodings that editors and Windows tools write, and limits TOML.

tomllib needs time and memory that grow with the square of a key's dotted parts, so they are counted
first. Outside strings and comments, only a key can have more than two parts: a number has one dot.
"""

from __future__ import annotations

import re
from typing import BinaryIO, Final

from quorker_core.errors import InvalidInput

TOML_BYTES_MAX: Final = 64 << 20
KEY_PARTS_MAX: Final = 100
_PART: Final = r"""(?: [\w-]++ | "(?: [^"\\\n]++ | \\. )*+"? | '[^'\n]*+'? )"""
_NEXT_PART: Final = rf"[ \t]*+ \. [ \t]*+ {_PART}"
_TOKEN: Final = re.compile(
    rf"""\#[^\n]*+
    | "{{3}} (?: [^"\\]++ | \\. | "{{1,2}}+[^"\\] | "{{1,2}}+\\. )*+ "{{0,5}}
    | '{{3}} .*? (?: '{{3,5}} | \Z )
    | {_PART} (?: {_NEXT_PART} ){{0,{KEY_PARTS_MAX - 1}}} (?P<excess> {_NEXT_PART} )?""",
    re.VERBOSE | re.DOTALL,
)
_MARKS: Final = (
    (b"\xff\xfe\0\0", "utf-32"),  # tested before UTF-16, whose byte order mark is a prefix of this one
    (b"\0\0\xfe\xff", "utf-32"),
    (b"\xff\xfe", "utf-16"),
    (b"\xfe\xff", "utf-16"),
)


def decode_text(data: bytes) -> str:
    """Return the text of a file, without a byte order mark. Raises `UnicodeDecodeError`.

    The file is UTF-8 unless a byte order mark says otherwise, as after `>` in Windows PowerShell.
    UTF-16 without a mark is recognised if every second byte is zero.
    """
    for mark, encoding in _MARKS:
        if data.startswith(mark):
            return data.decode(encoding)
    for zeros, encoding in ((data[1::2], "utf-16-le"), (data[::2], "utf-16-be")):
        if len(data) > 1 and not any(zeros):
            return data.decode(encoding)
    return data.decode("utf-8-sig")


def read_toml_text(file: BinaryIO) -> str:
    """Return the text of a TOML file. Raises `InvalidInput` if the file is too large, without
    reading all of it, and `UnicodeDecodeError`."""
    data = bytearray()
    while part := file.read(1 << 20):
        data += part
        _check_size(len(data))
    return decode_text(bytes(data))


def checked_toml(text: str) -> str:
    """Return the text for tomllib. Raises `InvalidInput` if it is too large or a key is too
    deep."""
    _check_size(len(text))
    for token in _TOKEN.finditer(text):
        if token["excess"]:
            line = text.count("\n", 0, token.start()) + 1
            raise InvalidInput(
                f"the key {token[0][:20]!r}... in line {line} has more than {KEY_PARTS_MAX} dotted parts: "
                "use a shorter key, or put text in quotes"
            )
    return text


def _check_size(size: int) -> None:
    if size > TOML_BYTES_MAX:
        raise InvalidInput(
            f"it is larger than {TOML_BYTES_MAX >> 20} MiB, the limit for TOML: "
            "check that it is the right file, or shorten it"
        )
