"""Defines the class from which users derive their own state machines, and how its values travel.

Commands, queries, results and snapshots cross process boundaries as msgpack. The log and the
sessions carry them as opaque bytes, so nothing between a client and a machine depends on their
shape. `machine_store` runs a machine inside a member.
"""

from abc import ABC, abstractmethod
from collections.abc import Generator
from contextlib import contextmanager
from typing import Annotated, ClassVar, Final

from quorker_core import packing
from quorker_core.errors import InvalidInput, OperationError, Rejected
from quorker_core.frozen import record
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.catalogue import Command, Urgency
from quorker_core.packing import UserValue

VALUE_BYTES_MAX: Final = 256 << 10  # size limit of a command, a query, or the result of a command
READ_QUERY: Final = "machine_read"
FAILED: Final = "machine_error"  # the reason of the reply when the state machine's code fails
# This prefix is added to a state machine's own refusal reasons, so that a session does not mistake
# them for reasons of the job store.
REFUSED: Final = "machine:"
CLUSTER_MARK: Final = " (machine "
# A member gives this refusal to a query with the argument `ASKS_TIME` if `read` has used `now_ms`.
# The client then writes to the log, which advances the log time, and repeats the query.
NEEDS_TIME: Final = "needs_time"
ASKS_TIME: Final = "asks_time"
# A wait for the job id "@17" ends once the machine has had a command after log index 17.
CHANGE_MARK: Final = "@"
MACHINE_KEY: Final = "quorker:machine"  # members report their versions and states in this hash
STATE_BYTES_TESTED: Final = 25 << 20  # a larger packed state is a finding
MACHINE_LEVEL: Final = 7  # the first level with timers, versions and comparisons of the state
USUAL_CAUSES: Final = (
    "The usual causes are a clock, a random number, uuid4(), hash() or the order of a set in `apply` or "
    "`snapshot`, a `read` that changes the state, and code that was changed without a new code_version"
)


class LogTime:
    """Implements the attribute `now_ms`, and counts how often it is read. Only a query that reads
    it needs the present time, which costs a log entry."""

    def __init__(self) -> None:
        self.reads = 0

    def __get__(self, machine: object, kind: object = None) -> int:
        self.reads += 1
        now_ms: int = 0 if machine is None else vars(machine).get("now_ms", 0)
        return now_ms

    def __set__(self, machine: object, now_ms: int) -> None:
        machine.__dict__["now_ms"] = now_ms


LOG_TIME: Final = LogTime()


class StateMachine(ABC):
    """Base class of a replicated state machine. Every member has its own instance, which it creates
    without arguments, and applies the same commands to it in the same order.

    Commands, queries, results and snapshots consist of None, bool, int, float, str, bytes, lists
    and dicts. A tuple arrives as a list.

    Data that is several versions old, such as a backup, passes through each class of the chain of
    `previous_code` in order. A class in between can answer calls for a moment.

    A new cluster does the same with the empty state before it answers its first call, so tests and
    simulations run the newest class. That needs all members. If one is missing, the first call
    waits for three election timeouts. The cluster then logs a warning, and runs the oldest class
    until that member arrives.
    """

    name = ""
    """Identifies the machine in data directories and connections. The default is the class name."""

    code_version: ClassVar[int] = 1
    """Raise this number with each change of what `apply` or `on_timer` does."""

    previous_code: ClassVar[type[StateMachine] | None] = None
    """The class with the previous `code_version`. It runs until all members have the new class."""

    now_ms = LOG_TIME
    """The log time of the current command or query, in milliseconds. It is the same on every member
    and never goes back, so use it instead of a clock."""

    @abstractmethod
    def apply(self, command: UserValue) -> object:
        """Change the state and return the result for the caller. Both must depend only on the state
        and the command. To refuse a command, raise `Rejected` before changing anything.

        Any other exception, even `SystemExit`, `KeyboardInterrupt` or `RecursionError`, leaves the
        members running with the partial change. A member that alone gets a `MemoryError` stops. All
        members need the same recursion limit and version of Python to get a `RecursionError` at the
        same place. quorker uses 150 frames of that limit.

        Ctrl-C waits until `apply` has returned. If your own signal handler exits inside `apply`,
        that member stops, and repeats the command at its next start. Such a handler must not raise
        an ordinary `Exception`. If you install `signal.default_int_handler` in a trio program,
        every `KeyboardInterrupt` counts as a signal. It also ends a simulation.
        """

    def read(self, query: UserValue) -> object:
        """Answer a query without changing the state."""
        raise Rejected("no_read", f"{type(self).__name__} defines no method `read`")

    def next_timer_ms(self) -> int | None:
        """Return the `now_ms` at which `on_timer` is due, or None. Do not change the state."""
        return None

    def on_timer(self) -> None:  # noqa: B027  # optional
        """Change the state like `apply` when the timer is due, so that it is no longer due."""

    @abstractmethod
    def snapshot(self) -> object:
        """Return the whole state. The value is encoded at once, so it need not be a copy.

        Members also compare their snapshots: every second or two while a small state changes, and a
        further 100 seconds apart for each MB of state. They compare their results every few log
        entries.
        """

    @abstractmethod
    def restore(self, state: UserValue) -> None:
        """Give a new instance the state that `snapshot` returned.

        Give each instance its own data. If instances share it, for example in a class attribute or
        in one SQLite database, the trial of a migration can change the running state. The member
        then passes the earlier state to `restore` of the old class. If that does not bring the
        state back, the member stops with an error. All members may stop in this way, but their
        stored data is intact. Roll back, or deploy the new version with an old class whose
        `restore` replaces all shared data, including the columns of its tables. A member also calls
        `restore` of each class with the empty state when it starts. That call must not change
        shared data, or the members differ until the switch.
        """


class MachineError(OperationError):
    """A method of a state machine raised an exception, or returned a value that cannot be sent.
    Changes that `apply` made before it failed remain in effect, on every member."""


@record
class MachineCommand(Command):
    """Carries a packed command to a state machine. Job stores do not know this command."""

    OP = 250
    LEVEL = bounds.FIRST_LEVEL
    URGENCY = Urgency.NORMAL
    MAKES_TOKENS = False

    data: Annotated[bytes, bounds.binary("command", VALUE_BYTES_MAX)]


class _LeaderCommand(Command):
    """Only a leader proposes these commands, outside any session."""

    __slots__ = ()
    LEVEL = MACHINE_LEVEL
    URGENCY = Urgency.NORMAL
    MAKES_TOKENS = False


@record
class FireTimer(_LeaderCommand):
    """Calls `on_timer` if the machine's timer is due."""

    OP = 251


@record
class SwitchCode(_LeaderCommand):
    """Applies all later commands with the class that has this `code_version`."""

    OP = 252

    version: bounds.Token


@record
class CompareStates(_LeaderCommand):
    """Makes each member save the machine's state at this entry, and report a digest of it."""

    OP = 253


def versions_of(machine: type[StateMachine]) -> dict[int, type[StateMachine]]:
    """Return the class and its predecessors by their `code_version`."""
    older = {} if machine.previous_code is None else versions_of(machine.previous_code)
    return {**older, machine.code_version: machine}


def name_of(machine: type[StateMachine]) -> str:
    return machine.name or machine.__name__


def cluster_name(machine: type[StateMachine], cluster: str) -> str:
    """Return the full name of a cluster. It includes the state machine's name, so the identity
    checks refuse the data directories, members and clients of any other state machine."""
    return f"{cluster}{CLUSTER_MARK}{name_of(machine)})"


@contextmanager
def encoding(what: str) -> Generator[None]:
    """Raise `InvalidInput` if the block cannot pack or unpack the value that `what` names."""
    try:
        yield
    except packing.ERRORS as error:
        raise _not_encodable(what, error) from None


def _not_encodable(what: str, error: Exception) -> InvalidInput:
    return InvalidInput(
        f"{what} cannot be encoded ({error}): use None, bool, 64-bit int, float, str, bytes, "
        "lists, and dicts whose keys are str, bytes or int"
    )


def pack_value(value: object, what: str, bytes_max: int | None = VALUE_BYTES_MAX) -> bytes:
    """Encode a value, or raise `InvalidInput`. `what` names the value in the error."""
    try:
        packed: bytes = packing.packb(value)
        unpack_value(packed)  # A tuple as the key of a dict can be packed, but not unpacked.
    except packing.ERRORS as error:
        raise _not_encodable(what, error) from None
    if bytes_max is not None and len(packed) > bytes_max:
        raise InvalidInput(f"{what} has {len(packed)} bytes, but at most {bytes_max} are allowed: split it")
    return packed


def unpack_value(packed: bytes) -> UserValue:
    return packing.unpackb(packed, strict_map_key=False)


def error_for_caller(refusal: Rejected) -> OperationError:
    """Return the error that a caller gets for the refusal in a reply."""
    if refusal.reason == FAILED:
        return MachineError(refusal.detail)
    return Rejected(refusal.reason.removeprefix(REFUSED), refusal.detail)
