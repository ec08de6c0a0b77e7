"""Defines what the guest reports to the host. Each event is one line on the guest's console, which
also carries the log of the members."""

import json
import os
from enum import StrEnum, auto
from typing import Final, NamedTuple, TypeAlias, get_args

MARK: Final = "@event "
ROUND_VARIABLE: Final = "POWER_CUTS_ROUND"
BOOT_VARIABLE: Final = "POWER_CUTS_BOOT"
BACKUP: Final = "backup"  # the name of the copy that `quorker backup` makes
RESTORED: Final = "restored"  # the name of the copy that `quorker restore` makes of the backup


class Order(StrEnum):
    """Tells the guest what to do with the state that the host has loaded into the drives."""

    CHECK = auto()  # Report what has survived, and ask for the next state.
    WORK = auto()  # Report it, and work until the power fails.
    FINISH = auto()  # Report it, finish all jobs, and report again.


class NeedsState(NamedTuple):
    """No drive is mounted, and the guest waits for an `Order`."""


class Entered(NamedTuple):
    phase: int


class Done(NamedTuple):
    """The guest has nothing more to do in this boot."""


class Crashed(NamedTuple):
    """The guest's program has raised an exception. `is_damage` means a `CorruptionError`."""

    traceback: str
    is_damage: bool


class Enqueued(NamedTuple):
    job: str


class Ran(NamedTuple):
    job: str
    token: int


class Completed(NamedTuple):
    """The client has received the result of a job."""

    job: str
    is_correct: bool


class Locked(NamedTuple):
    token: int


class Refused(NamedTuple):
    """An enqueue has raised `OutOfSpace`."""


class Exited(NamedTuple):
    member: int
    code: int


class StayedAtOldLevel(NamedTuple):
    """The cluster has not accepted a limit for its history, so it keeps all jobs in memory."""


class Listed(NamedTuple):
    """Holds the state of each job of a member, and the number of jobs that its history lacks."""

    member: int
    jobs: dict[str, str]
    missing: int


class Drained(NamedTuple):
    """No job waits or runs, so all jobs must have succeeded."""


class CopyBegan(NamedTuple):
    name: str


class CopyMade(NamedTuple):
    """The command that makes this copy has reported success. Only a backup has a `log_index`."""

    name: str
    log_index: int = 0


class CopiesRead(NamedTuple):
    """Holds the log index and the number of jobs of each copy that exists and is readable."""

    log_indexes: dict[str, int]
    jobs: dict[str, int]


Event: TypeAlias = (
    NeedsState
    | Entered
    | Done
    | Crashed
    | Enqueued
    | Ran
    | Completed
    | Locked
    | Refused
    | Exited
    | StayedAtOldLevel
    | Listed
    | Drained
    | CopyBegan
    | CopyMade
    | CopiesRead
)
_KINDS: Final[dict[str, type[Event]]] = {kind.__name__: kind for kind in get_args(Event)}


def encode(event: Event) -> str:
    return MARK + json.dumps([type(event).__name__, *event])


def decode(line: str) -> Event | None:
    """Return the event in a line of the console, or None for a line of the log."""
    _, mark, text = line.partition(MARK)
    if not mark:
        return None
    kind, *fields = json.loads(text)
    return _KINDS[kind](*fields)


def report(event: Event) -> None:
    """Send an event to the host. A terminal does not mix one write with those of other threads."""
    os.write(1, f"{encode(event)}\n".encode())
