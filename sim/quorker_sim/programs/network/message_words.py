"""Describes the bytes of a message for a story: as text, by their size, or as decoded."""

from collections.abc import Callable
from typing import Final, TypeAlias

from quorker_sim.harness.summary import harmless
from quorker_sim.programs.disk.turns import on_real_machine
from quorker_sim.world.phrases import counted

Decoder: TypeAlias = Callable[[bytes], object]
SHOWN_BYTES: Final = 60
DECODED_CHARS: Final = 200
BINARY_MAX: Final = 8  # A text may follow a header, such as its length.


def shown(data: bytes) -> str:
    """Return the beginning of `data`. Of an HTTP head, return the first line."""
    line = data.partition(b"\r\n")[0]
    start = (line if b"HTTP/1." in line else data)[:SHOWN_BYTES]
    return repr(start)[1:] + ("" if start == data else f"… ({len(data)} bytes)")


def _is_binary(data: bytes) -> bool:
    text = data[:SHOWN_BYTES].decode(errors="surrogateescape")
    return sum(not (each.isprintable() or each in "\t\r\n") for each in text) > BINARY_MAX


class MessageWords:
    """Follows what one end of a connection sends. The kernel may take a message in parts."""

    def __init__(self, decode: Decoder | None) -> None:
        self._decode = decode
        self._is_text = True

    def of_start(self, message: bytes, size: int) -> str:
        """Describe a message, of which the first `size` bytes are sent."""
        decoded = self._decoded(message)
        self._is_text = not (decoded or _is_binary(message))
        if self._is_text:
            return shown(message[:size])
        words = decoded or counted(len(message), "byte")
        return words if size == len(message) else f"the start of {words}"

    def of_rest(self, part: bytes) -> str:
        return shown(part) if self._is_text else counted(len(part), "more byte")

    def _decoded(self, message: bytes) -> str:
        if self._decode is None:
            return ""
        try:
            with on_real_machine():  # Only runs with a story call it, so it must not affect the run.
                text = "" if (value := self._decode(message)) is None else str(value)
        except Exception as error:  # noqa: BLE001  # A story must not fail.
            text = f"{counted(len(message), 'byte')}, for which `decode` raises {error!r}"
        ending = "…" if len(text) > DECODED_CHARS else ""
        return harmless(text[:DECODED_CHARS]) + ending
