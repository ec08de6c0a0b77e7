"""Keeps jobs and bulk changes from failing when nobody reads their output, as after a restart of
the log collector."""

import errno
import io
import sys
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer


class _OpenEnded(io.FileIO):
    """Drops what is written to a closed pipe or a closed terminal."""

    def write(self, data: ReadableBuffer) -> int:
        try:
            return super().write(data)
        except OSError as error:
            if error.errno not in (errno.EPIPE, errno.EIO):
                raise
            return memoryview(data).nbytes


def ignore_closed_output() -> None:
    """From now on, `sys.stdout` and `sys.stderr` accept text also when their reader has ended."""
    sys.stdout, sys.stderr = _open_ended(sys.stdout), _open_ended(sys.stderr)


def _open_ended(stream: Any) -> Any:
    """Return a stream that ignores a closed reader. If the program has installed a stream of its
    own, return that stream unchanged."""
    if type(stream) is not io.TextIOWrapper or not isinstance(stream.buffer, io.BufferedWriter | io.FileIO):  # pyright: ignore[reportUnknownMemberType]  # the buffer's type is unknown
        return stream
    text: Any = stream
    text.flush()
    raw = _OpenEnded(text.fileno(), "w", closefd=False)
    return io.TextIOWrapper(
        raw if isinstance(text.buffer, io.FileIO) else io.BufferedWriter(raw),
        text.encoding,
        text.errors,
        line_buffering=text.line_buffering,
        write_through=text.write_through,
    )
