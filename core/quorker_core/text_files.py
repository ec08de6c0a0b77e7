"""Decodes small text files in the encodings that editors and Windows tools write."""

from __future__ import annotations

import codecs
from typing import Final

_MARKS: Final = (
    (codecs.BOM_UTF32_LE, "utf-32"),  # before UTF-16, whose mark it begins with
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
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
