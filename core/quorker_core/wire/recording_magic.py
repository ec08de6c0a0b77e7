"""Has the bytes with which a recording begins, for code that only recognises such a file."""

from typing import Final

MAGIC: Final = b"QKREC1\n"
