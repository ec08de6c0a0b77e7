"""Runs a user's state machine in a member, instead of the job store.

A replica needs more from its store than `apply`: sessions that make commands take effect once, the
addresses of members, levels, and a digest that shows when members differ. `MachineStore` inherits
all that from the job store, so these rules exist only once. It passes `MachineCommand` to the
machine, and refuses the commands of job clients.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from inspect import isabstract, isclass, iscoroutinefunction
from typing import Final

from quorker_core.errors import ConfigurationError, InvalidInput
from quorker_core.jobs.commands.bounds import FIRST_LEVEL
from quorker_core.jobs.commands.catalogue import (
    AppendAudit,
    CloseSession,
    KeepAlive,
    ReplaceSessions,
    SetRangeInHash,
    Wire,
    encode,
)
from quorker_core.jobs.commands.outcome import OK, Reply, rejected
from quorker_core.jobs.kernel.state import INDEX_MAX
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.store import JobStore
from quorker_core.member.hosted_machine import HostedMachine, SavedMachine, at_fixed_depth
from quorker_core.member.restore import is_placeholder
from quorker_core.member.state_machine import (
    ASKS_TIME,
    CLUSTER_MARK,
    LOG_TIME,
    MACHINE_LEVEL,
    NEEDS_TIME,
    READ_QUERY,
    CompareStates,
    FireTimer,
    MachineCommand,
    MachineError,
    StateMachine,
    SwitchCode,
    name_of,
)
from quorker_core.packing import Decoded

METHODS: Final = ("apply", "read", "snapshot", "restore", "next_timer_ms", "on_timer")
SHARED_OPS: Final = frozenset(each.OP for each in (CloseSession, KeepAlive, ReplaceSessions, SetRangeInHash))
"""The job store's commands that sessions also send to a store with a custom state machine.
`SetRangeInHash` is among them because members record themselves in hashes."""
TIMER_PAUSE_MS: Final = 100  # limits how fast a timer that stays due fills the log


class SavedMachineStore(JobStore):
    """Applies log entries without the machine's code, for backups. `changed_index` is the last log
    index at which the machine may have changed. A snapshot must reach `snapshot_index` before the
    code that applied the earlier commands can go. `is_unused` is true while this member knows that
    the machine has never had a command."""

    accepts_workers = False

    @staticmethod
    def host() -> SavedMachine:
        return SavedMachine()

    def __init__(self, limits: StoreLimits | None = None, epoch: int = 0, level: int = FIRST_LEVEL) -> None:
        super().__init__(limits, epoch, level)
        self.table = self.add_table(self.host())
        self.changed_index = self.snapshot_index = 0
        self.is_unused = True

    def perform(self, seq: int, wire: Decoded) -> Reply:
        is_new_level = self.level >= MACHINE_LEVEL
        match wire:
            case [MachineCommand.OP, bytes()]:
                return self.change_machine(wire)
            case [AppendAudit.OP, *_] if is_new_level:
                return super().perform(seq, wire)
            case [int(op), *_] if self.session is not None and op not in SHARED_OPS:
                return rejected(
                    "not_a_job_store",
                    f"this cluster runs the state machine {self.table.name} and stores no jobs: "
                    "check the address",
                )
            case [FireTimer.OP] | [SwitchCode.OP, int()] if is_new_level:
                return self.change_machine(wire)
            case [CompareStates.OP] if is_new_level:
                self.on_compare()
                return OK
            case _:
                return super().perform(seq, wire)

    def change_machine(self, wire: Decoded) -> Reply:
        self.changed_index = self.applied_index
        perform = partial(self.table.perform, wire, self.lt)
        return at_fixed_depth(perform) if self.level >= MACHINE_LEVEL else perform()

    def on_compare(self) -> None:
        """Handle `CompareStates`, which changes nothing that is replicated."""

    @classmethod
    def restore(
        cls, chunks: Iterable[bytes], limits: StoreLimits | None = None, epoch: int | None = None
    ) -> JobStore:
        store = super().restore(chunks, limits, epoch)
        assert isinstance(store, SavedMachineStore)
        if not store.table.pieces and not is_placeholder(store):
            raise MachineError(
                "this data comes from a backup by quorker 0.4.0, which left out the state of the machine: "
                "back up the original data directory again"
            )
        if store.table.unapplied:
            store.snapshot_index = store.applied_index + 1
        store.table.load_rows()
        store.changed_index = store.applied_index
        store.is_unused = False
        return store


class MachineStore(SavedMachineStore):
    """Applies log entries to a state machine. `store_type` returns the subclass for one state
    machine.

    For a `CompareStates` after the log index `compares_after`, `compared` gets the index and the
    result of `save_unchecked`, or b"" if that failed. The limit keeps a replay of the log quick.
    """

    def __init__(self, limits: StoreLimits | None = None, epoch: int = 0, level: int = FIRST_LEVEL) -> None:
        super().__init__(limits, epoch, level)
        assert isinstance(self.table, HostedMachine)
        self.hosted = self.table
        self.compares_after = INDEX_MAX
        self.compared: tuple[int, bytes] | None = None
        self._timer: tuple[int, int | None] = -1, None  # `changed_index`, and the timer after it
        self._timer_pause_lt = 0

    def change_machine(self, wire: Decoded) -> Reply:
        before = self.hosted.machine
        reply = super().change_machine(wire)
        # A replay needs the class of a failed switch too, and needs it to fail again.
        if self.hosted.machine is not before or (wire[0] == SwitchCode.OP and reply[0]):
            self.snapshot_index = self.applied_index
        if wire[0] == MachineCommand.OP:
            self.is_unused = False
        if wire[0] == FireTimer.OP:
            self._timer_pause_lt = self.lt + TIMER_PAUSE_MS
        return reply

    def on_compare(self) -> None:
        if self.applied_index > self.compares_after:
            self.compared = self.applied_index, b""
            with suppress(MachineError):
                self.compared = self.applied_index, self.hosted.save_unchecked()

    def _timer_lt(self) -> int | None:
        if self.level < MACHINE_LEVEL:
            return None
        if self._timer[0] != self.changed_index:
            self._timer = self.changed_index, self.hosted.next_timer_ms()
        return None if self._timer[1] is None else max(self._timer[1], self._timer_pause_lt)

    def due(self, lt_now: int, wt_now: int, *, has_space: bool = True) -> list[Wire]:
        commands = super().due(lt_now, wt_now, has_space=has_space)
        timer_lt = self._timer_lt()
        is_due = has_space and timer_lt is not None and timer_lt <= lt_now
        return [*commands, encode(FireTimer())] if is_due else commands

    def next_due(self, *, has_space: bool = True) -> tuple[int | None, int | None]:
        due_lt, due_wt = super().next_due(has_space=has_space)
        times = due_lt, self._timer_lt() if has_space else None
        return min((each for each in times if each is not None), default=None), due_wt

    def query(self, name: str, args: dict[str, Decoded]) -> object:
        """Answer `READ_QUERY` by calling the state machine's `read`. The job store's queries still
        work, because `quorker status` and `quorker member` use them."""
        if name != READ_QUERY:
            return super().query(name, args)
        if not isinstance(query := args.get("query"), bytes):
            raise InvalidInput("query: this argument must be bytes")
        reads = LOG_TIME.reads
        reply = self.hosted.read(query, self.lt)
        return rejected(NEEDS_TIME) if args.get(ASKS_TIME) and LOG_TIME.reads != reads else reply


def store_type(make_host: Callable[[], HostedMachine]) -> type[MachineStore]:
    """Return a `MachineStore` subclass that gets its state machine from `make_host`."""

    class Store(MachineStore):
        @staticmethod
        def host() -> HostedMachine:
            return make_host()

    return Store


def backup_store_type(cluster: str) -> type[JobStore]:
    """Return the kind of store that holds a backup of the cluster with this full name."""
    return SavedMachineStore if CLUSTER_MARK in cluster else JobStore


def check_machine(machine: object) -> None:
    """Raise `ConfigurationError` unless `machine` and its predecessors are valid `StateMachine`
    classes whose empty states can be saved and restored."""
    if not isclass(machine) or not issubclass(machine, StateMachine):
        raise ConfigurationError(f"{machine!r} is no subclass of StateMachine: pass the class itself")
    if isabstract(machine):
        missing = ", ".join(sorted(machine.__abstractmethods__))
        raise ConfigurationError(f"{machine.__name__} must define the methods {missing}")
    for method in METHODS:
        if iscoroutinefunction(getattr(machine, method)):
            raise ConfigurationError(f"{machine.__name__}.{method} must not be async: it may not wait")
    _check_version(machine)
    try:
        hosted = HostedMachine(machine, _raise)
        hosted.machine = machine()
    except Exception as error:
        raise ConfigurationError(f"{machine.__name__}() must work without arguments: {error}") from error
    try:
        hosted.load(hosted.save(), machine.code_version)
    except MachineError as error:
        raise ConfigurationError(f"an empty machine cannot be saved and restored: {error}") from error


def _check_version(machine: type[StateMachine]) -> None:
    version = machine.code_version
    previous = machine.previous_code
    name = machine.__name__
    if type(version) is not int or not 0 < version < 2**31:
        raise ConfigurationError(
            f"{name}.code_version is {version!r}: use a whole number from 1 to 2**31 - 1"
        )
    if previous is None:
        return
    if getattr(previous, "code_version", 0) >= version:
        raise ConfigurationError(
            f"{name}.code_version is {version}: it must be above {previous.code_version}, that of its previous_code"
        )
    check_machine(previous)
    if name_of(previous) != name_of(machine):
        raise ConfigurationError(
            f"{name} has the name {name_of(machine)!r}, but its previous_code has {name_of(previous)!r}: "
            "give both the `name` under which the cluster runs"
        )


def _raise(error: MachineError) -> None:
    raise error
