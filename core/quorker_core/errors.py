"""Defines the exceptions of quorker.

    QuorkerError
    ├── OperationError            a call on the job store did not succeed
    │   ├── NotApplied            definite: it has no effect and never will
    │   │   └── Busy              the store is over a limit; try again after `retry_after_ms`
    │   │       └── OutOfSpace    the leader's disk is nearly full; it refuses new jobs
    │   ├── Unknown               it may or may not have taken effect
    │   └── Rejected              the state machine refused it, with a typed reason
    ├── InvalidInput              the caller's value is wrong
    ├── ConfigurationError        this node cannot start as configured
    │   └── IdentityMismatch      wrong cluster, duplicate member, moved or wiped directory
    ├── MemberRemoved             this node was removed from its cluster
    ├── StorageError              the disk of this node failed
    │   ├── CorruptionError       bytes that were once durable are damaged
    │   │   └── NotUnderstood     they are intact, but need a newer version
    │   └── StorageFailed         a write or fsync failed; the process must end
    └── ProtocolError             a peer or client sent bytes that break the protocol

Errors of other libraries are translated where the I/O happens.
"""

from typing import Final

EXIT_OK: Final = 0
EXIT_REFUSED: Final = 1
EXIT_USAGE: Final = 2
EXIT_CORRUPT: Final = 3
EXIT_NO_QUORUM: Final = 4
EXIT_TIMEOUT: Final = 5
EXIT_STORAGE_FAILED: Final = 6
EXIT_REMOVED: Final = 7
EXIT_INTERRUPTED: Final = 130  # the exit code that a shell shows after SIGINT


PART_CHARS: Final = 300


def abridged(text: str) -> str:
    """Return `text` without the middle of overlong lines. The middle holds the user's value, while
    the start of a message says where it was and the end says what to do."""
    if len(text) <= 2 * PART_CHARS:
        return text
    return "\n".join(map(_abridged_line, text.split("\n")))


def _abridged_line(line: str) -> str:
    left_out = len(line) - 2 * PART_CHARS
    if left_out <= PART_CHARS:  # shortening would save too little
        return line
    return f"{line[:PART_CHARS]}… ({left_out} characters) …{line[-PART_CHARS:]}"


class QuorkerError(Exception):
    """Base class of all errors that quorker raises on purpose."""

    exit_code: int = EXIT_REFUSED

    def __str__(self) -> str:
        return abridged(super().__str__())


class OperationError(QuorkerError):
    """A call on the job store did not succeed."""


class NotApplied(OperationError):
    """The operation has no effect and never will: it is safe to try again."""

    exit_code = EXIT_NO_QUORUM


class Busy(NotApplied):
    """The store is over a limit; nothing was appended. Try again after `retry_after_ms`."""

    def __init__(self, message: str, retry_after_ms: int = 100) -> None:
        super().__init__(message, retry_after_ms)
        self.retry_after_ms = retry_after_ms

    def __str__(self) -> str:
        return str(self.args[0])


class OutOfSpace(Busy):
    """The leader's disk is nearly full: free space there. Commands that finish or delete jobs still
    work, until the disk is completely full."""


class Unknown(OperationError):
    """The operation may or may not have taken effect."""

    exit_code = EXIT_TIMEOUT


class Rejected(OperationError):
    """The state machine refused the operation. `reason` is a stable word, `detail` a sentence."""

    def __init__(self, reason: str, detail: str = "") -> None:
        super().__init__(reason, detail)
        self.reason = reason
        self.detail = detail

    def __str__(self) -> str:
        text = abridged(f"{self.reason}: {self.detail}") if self.detail else self.reason
        # The remedy is added here and not in the job store, whose replies must stay the same within
        # a format level.
        if self.reason == "store_full":
            return f"{text}; `quorker status` shows how to free it or raise the limit"
        return text


class InvalidInput(QuorkerError, ValueError):
    """The caller's value is wrong. The message names the value, the limit and what to do."""

    exit_code = EXIT_USAGE


class ConfigurationError(QuorkerError):
    """This node cannot start as configured."""

    exit_code = EXIT_USAGE


class IdentityMismatch(ConfigurationError):
    """The other side or the directory belongs to another cluster, node or incarnation."""

    exit_code = EXIT_REFUSED


class MemberRemoved(QuorkerError):
    """This node was removed from its cluster. It stops, and its id cannot be used again."""

    exit_code = EXIT_REMOVED


class StorageError(QuorkerError):
    """The disk of this node failed."""

    exit_code = EXIT_STORAGE_FAILED


class CorruptionError(StorageError):
    """Bytes that were once durable are damaged. Names the file and the offset (bytes)."""

    exit_code = EXIT_CORRUPT

    def __init__(self, path: str, offset: int, why: str) -> None:
        super().__init__(path, offset, why)
        self.path = path
        self.offset = offset
        self.why = why

    def __str__(self) -> str:
        return f"{self.path} is damaged at byte {self.offset}: {self.why}"


class NotUnderstood(CorruptionError):
    """The bytes are intact, but a newer version wrote them. They are left as they are."""

    def __str__(self) -> str:
        return f"{self.path} needs a newer version of quorker, at byte {self.offset}: {self.why}"


class StorageFailed(StorageError):
    """A write, rename or fsync failed. It is never retried: the process must end."""


class ProtocolError(QuorkerError):
    """A peer or client sent bytes that break the protocol; its connection is closed."""
