"""Runs a user's state machine in a member, instead of the job store.

A replica needs more from its store than `apply`: sessions that make commands take effect once, the
addresses of members, levels, and a digest that shows when members differ. `MachineStore` inherits
all that from the job store, so these rules exist only once. It passes `MachineCommand` to the
machine, and refuses the commands of job clients.

An exception in the machine's code never stops a member. Every member would raise it at the same
log entry, again after each restart. The caller gets an error instead.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from inspect import isabstract, isclass, iscoroutinefunction
from typing import Final

from quorker_core.errors import ConfigurationError, InvalidInput, Rejected
from quorker_core.jobs.commands.bounds import FIRST_LEVEL
from quorker_core.jobs.commands.catalogue import CloseSession, KeepAlive, ReplaceSessions, SetRangeInHash
from quorker_core.jobs.commands.outcome import Reply, done, rejected
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.records.table import FrozenRows, Row, RowReaders, Table
from quorker_core.jobs.store import JobStore
from quorker_core.member.state_machine import (
    FAILED,
    READ_QUERY,
    REFUSED,
    VALUE_BYTES_MAX,
    MachineCommand,
    MachineError,
    StateMachine,
    name_of,
    pack_value,
    unpack_value,
)
from quorker_core.packing import Decoded

MACHINE_ROW: Final = 250
ROW_BYTES: Final = 64 << 10
TEXT_CHARS_MAX: Final = 1_000
METHODS: Final = ("apply", "read", "snapshot", "restore")
SHARED_OPS: Final = frozenset(each.OP for each in (CloseSession, KeepAlive, ReplaceSessions, SetRangeInHash))
"""The job store's commands that sessions also send to a store with a custom state machine.
`SetRangeInHash` is among them because members record themselves in hashes."""


class HostedMachine(Table):
    """Calls one instance of a state machine with packed values, and keeps its state in snapshots.
    `on_error` gets each failure of `apply` or `read`, with the original exception as its cause."""

    def __init__(self, machine: type[StateMachine], on_error: Callable[[MachineError], None]) -> None:
        self.machine = machine()
        self.name = name_of(machine)
        self._on_error = on_error
        self._pieces: list[bytes] = []  # the parts of the snapshot that is being read

    def apply(self, command: bytes, now_ms: int) -> Reply:
        self.machine.now_ms = now_ms
        return self._call("apply", command, VALUE_BYTES_MAX)

    def read(self, query: bytes) -> Reply:
        return self._call("read", query, None)

    def _call(self, method: str, argument: bytes, bytes_max: int | None) -> Reply:
        try:
            return done(self._result_of(method, argument, bytes_max))
        except Rejected as refusal:
            return rejected(REFUSED + _text(refusal.reason), _text(refusal.detail))
        except MachineError as error:
            self._on_error(error)
            # Replies are part of the digest, and the text of an exception may differ among members.
            cause = type(error.__cause__).__name__
            return rejected(FAILED, f"{self.name}.{method} failed with {cause}: see the log of any member")

    def _result_of(self, method: str, argument: bytes, bytes_max: int | None) -> bytes:
        try:
            return pack_value(getattr(self.machine, method)(unpack_value(argument)), "its result", bytes_max)
        except (Rejected, MemoryError):
            # A lack of memory differs between members, so it must not become a reply.
            raise
        except Exception as error:
            raise self._failure(method, error) from error

    def _failure(self, method: str, error: Exception) -> MachineError:
        return MachineError(f"{self.name}.{method} failed with {type(error).__name__}: {error}")

    def save(self) -> bytes:
        """Return the packed state, or raise `MachineError`."""
        try:
            return pack_value((self.machine.now_ms, self.machine.snapshot()), "its result", None)
        except Exception as error:
            raise self._failure("snapshot", error) from error

    def load(self, saved: bytes) -> None:
        """Give the new state machine a state that `save` returned, or raise `MachineError`."""
        self.machine.now_ms, state = unpack_value(saved)
        try:
            self.machine.restore(state)
        except Exception as error:
            raise self._failure("restore", error) from error

    # ------------------------------------------------------------------ as a table

    def freeze(self) -> FrozenRows:
        """Save the machine's state, and return a function that yields it as snapshot rows. If
        saving fails, that function raises the error, so that only the snapshot fails and the member
        continues."""
        saved: bytes | MachineError
        try:
            saved = self.save()
        except MachineError as error:
            saved = error

        def rows() -> Iterable[Row]:
            if isinstance(saved, MachineError):
                raise saved
            return ((MACHINE_ROW, saved[at : at + ROW_BYTES]) for at in range(0, len(saved), ROW_BYTES))

        return rows

    def readers(self) -> RowReaders:
        return {MACHINE_ROW: self._pieces.append}

    def load_rows(self) -> None:
        """Restore the state machine from the snapshot rows that were read. `finish_restore` must
        not do that, because an exception there means that the snapshot is damaged."""
        saved, self._pieces = b"".join(self._pieces), []
        self.load(saved)


class MachineStore(JobStore):
    """Applies log entries to a state machine. `store_type` returns the subclass for one state
    machine."""

    @staticmethod
    def host() -> HostedMachine:
        raise NotImplementedError

    def __init__(self, limits: StoreLimits | None = None, epoch: int = 0, level: int = FIRST_LEVEL) -> None:
        super().__init__(limits, epoch, level)
        self.hosted = self.add_table(self.host())

    def perform(self, seq: int, wire: Decoded) -> Reply:
        match wire:
            case [MachineCommand.OP, bytes(command)]:
                return self.hosted.apply(command, self.lt)
            case [int(op), *_] if self.session is not None and op not in SHARED_OPS:
                return rejected(
                    "not_a_job_store",
                    f"this cluster runs the state machine {self.hosted.name} and stores no jobs: "
                    "check the address",
                )
            case _:
                return super().perform(seq, wire)

    def query(self, name: str, args: dict[str, Decoded]) -> object:
        """Answer `READ_QUERY` by calling the state machine's `read`. The job store's queries still
        work, because `quorker status` and `quorker member` use them."""
        if name != READ_QUERY:
            return super().query(name, args)
        match args:
            case {"query": bytes(query)}:
                return self.hosted.read(query)
            case _:
                raise InvalidInput("query: this argument must be bytes")

    @classmethod
    def restore(
        cls, chunks: Iterable[bytes], limits: StoreLimits | None = None, epoch: int | None = None
    ) -> JobStore:
        store = super().restore(chunks, limits, epoch)
        assert isinstance(store, MachineStore)
        store.hosted.load_rows()
        return store


def store_type(make_host: Callable[[], HostedMachine]) -> type[MachineStore]:
    """Return a `MachineStore` subclass that gets its state machine from `make_host`."""

    class Store(MachineStore):
        @staticmethod
        def host() -> HostedMachine:
            return make_host()

    return Store


def check_machine(machine: object) -> None:
    """Raise `ConfigurationError` unless `machine` is a valid `StateMachine` class whose empty state
    can be saved and restored."""
    if not isclass(machine) or not issubclass(machine, StateMachine):
        raise ConfigurationError(f"{machine!r} is no subclass of StateMachine: pass the class itself")
    if isabstract(machine):
        missing = ", ".join(sorted(machine.__abstractmethods__))
        raise ConfigurationError(f"{machine.__name__} must define the methods {missing}")
    for method in METHODS:
        if iscoroutinefunction(getattr(machine, method)):
            raise ConfigurationError(f"{machine.__name__}.{method} must not be async: it may not wait")
    try:
        first, second = HostedMachine(machine, _raise), HostedMachine(machine, _raise)
    except Exception as error:
        raise ConfigurationError(f"{machine.__name__}() must work without arguments: {error}") from error
    try:
        second.load(first.save())
    except MachineError as error:
        raise ConfigurationError(f"an empty machine cannot be saved and restored: {error}") from error


def _raise(error: MachineError) -> None:
    raise error


def _text(value: object) -> str:
    """Return the value as text that is short enough for a reply and can be encoded as UTF-8."""
    return str(value)[:TEXT_CHARS_MAX].encode(errors="replace").decode()
