"""Decodes small text files in the encodings that editors and Windows tools write."""

from __future__ import annotations

from typing import Final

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
