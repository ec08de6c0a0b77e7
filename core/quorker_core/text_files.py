"""Decodes the text files that users write."""

from typing import Final

from quorker_core.errors import InvalidInput

REMEDY: Final = "save the file as UTF-8"


def decode_text(data: bytes) -> str:
    """Return the text of a file in UTF-8, which may begin with a byte order mark. Raises
    `InvalidInput` for any other encoding."""
    if b"\0" in data:  # Zero bytes are valid UTF-8, so UTF-16 without a mark would be misread.
        raise InvalidInput(f"it has zero bytes, like text in UTF-16 or a binary file: {REMEDY}")
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        raise InvalidInput(f"byte {error.start} is not valid UTF-8: {REMEDY}") from None
