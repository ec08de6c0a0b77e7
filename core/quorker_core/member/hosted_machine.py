"""Calls a user's state machine, and keeps its state in snapshots.

An exception in a call of the machine never stops a member. Every member would raise it at the same
log entry, again after each restart. The caller gets an error instead. That error is part of the
digest, so a member that alone runs out of memory differs from the majority, and stops. A member
also stops if it cannot undo what the trial of a migration has done to its state.

Tools such as `quorker backup` do not have the user's class. They use `SavedMachine`, which keeps
the packed state and the commands that follow it. A member applies those when it loads the state.
"""

import inspect
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from typing import Final

from quorker_core.errors import ConfigurationError, InvalidInput, Rejected
from quorker_core.jobs.commands.outcome import OK, Reply, done, rejected
from quorker_core.jobs.records.table import FrozenRows, Row, RowReaders, Table
from quorker_core.member.packed_state import checked_pieces, pack_state, pieces_of, state_digest
from quorker_core.member.state_machine import (
    FAILED,
    REFUSED,
    VALUE_BYTES_MAX,
    FireTimer,
    MachineCommand,
    MachineError,
    StateMachine,
    name_of,
    pack_value,
    unpack_value,
    versions_of,
)
from quorker_core.packing import Decoded

MACHINE_ROW: Final = 250
VERSION_ROW: Final = 251
UNAPPLIED_ROW: Final = 252
TEXT_CHARS_MAX: Final = 1_000
STACK_DEPTH: Final = 150  # more frames than a member has below a call of `apply`


class SavedMachine(Table):
    """Holds a machine's packed state without running its code. `version` is the version of the code
    that the log has named, or 0. `unapplied` has the log time, the number and the fields of each
    command after that state."""

    name = ""

    def __init__(self) -> None:
        self.version = 0
        self.pieces: list[bytes] = []
        self.unapplied: list[Row] = []

    def perform(self, wire: Decoded, now_ms: int) -> Reply:
        """Take a `MachineCommand`, a `FireTimer` or a `SwitchCode` in wire form."""
        self.unapplied.append((now_ms, *wire))
        return OK

    def freeze(self) -> FrozenRows:
        unapplied = [(UNAPPLIED_ROW, *each) for each in self.unapplied]
        version = self.version
        saved = b"".join(self.pieces)
        return lambda: _rows(version, pieces_of(saved), unapplied)

    def readers(self) -> RowReaders:
        def read_unapplied(*fields: Decoded) -> None:
            self.unapplied.append(fields)

        return {
            MACHINE_ROW: self.pieces.append,
            VERSION_ROW: partial(setattr, self, "version"),
            UNAPPLIED_ROW: read_unapplied,
        }

    def load_rows(self) -> None:
        """Restore the state machine from the snapshot rows that were read. `finish_restore` must
        not do that, because an exception there means that the snapshot is damaged."""


def _rows(version: int, pieces: Iterable[bytes], unapplied: Iterable[Row] = ()) -> Iterable[Row]:
    if version:
        yield VERSION_ROW, version
    yield from ((MACHINE_ROW, piece) for piece in pieces)
    yield from unapplied


def _fail(error: MachineError) -> Iterable[Row]:
    raise error


def _is_ctrl_c(error: BaseException) -> bool:
    return isinstance(error, KeyboardInterrupt)


class HostedMachine(SavedMachine):
    """Calls one instance of a state machine with packed values. `on_error` gets each failure of the
    machine's code, with the original exception as its cause. An exception for which
    `is_from_signal` is true is raised again, because the other members do not get it.

    Until the log names a version, the oldest of the `classes` runs.

    Three attributes are observations of this member, and are not replicated. `save_error` says why
    the state could not be saved the last time, or is "". `saved_bytes` is its last known size.
    `switch_error` says why a `SwitchCode` has failed, until a caller resets it.
    """

    def __init__(
        self,
        machine: type[StateMachine],
        on_error: Callable[[MachineError], None],
        is_from_signal: Callable[[BaseException], bool] = _is_ctrl_c,
    ) -> None:
        super().__init__()
        self.classes = versions_of(machine)
        self.machine = self.classes[min(self.classes)]()
        self.machine.now_ms = 0
        self.name = name_of(machine)
        self.save_error = self.switch_error = self._damage = ""
        self.saved_bytes = 0
        self._on_error = on_error
        self._is_from_signal = is_from_signal

    def perform(self, wire: Decoded, now_ms: int) -> Reply:
        self.machine.now_ms = now_ms
        match wire:
            case [MachineCommand.OP, command]:
                return self._call("apply", lambda: self.machine.apply(unpack_value(command)))
            case [FireTimer.OP]:
                return self._call("on_timer", self._fire_timer)
            case _:
                return self._switch(wire[1])

    def read(self, query: bytes, now_ms: int) -> Reply:
        """Answer a query as of the log time `now_ms`, which does not become part of the state."""
        before = vars(self.machine).get("now_ms", 0)
        self.machine.now_ms = now_ms
        try:
            return self._call("read", lambda: self.machine.read(unpack_value(query)), None)
        finally:
            self.machine.now_ms = before

    def next_timer_ms(self) -> int | None:
        """Return the log time of the machine's timer, or None if it has none or fails."""

        def ask() -> int | None:
            due = self.machine.next_timer_ms()
            return None if due is None else int(due)

        reply: Decoded = self._call("next_timer_ms", ask)
        due_ms: int | None = None if reply[0] else unpack_value(reply[1])
        return due_ms

    def _fire_timer(self) -> None:
        # A command may have moved the timer after the leader proposed this entry.
        due = self.machine.next_timer_ms()
        if due is not None and int(due) <= self.machine.now_ms:
            self.machine.on_timer()

    def _switch(self, version: int) -> Reply:
        """Pass the state to the class of a newer version. If that fails, the old class stays."""
        if version <= self.version:
            return OK
        kind = self._class_of(version)
        try:
            if kind is not type(self.machine):
                self.machine = self._restored(kind, self.save())
        except MachineError as error:
            self.switch_error = str(error)
            return self._failed("restore", error)
        self.version = version
        return OK

    def steps_to(self, version: int) -> list[int]:
        """Return the versions through which the state must pass to reach `version`, in order."""
        running = self.version or min(self.classes)
        return [each for each in sorted(self.classes) if running < each <= version]

    def try_migration(self, version: int) -> str:
        """Pass a copy of the state through each class up to `version`. Return the error, or "".
        Raises `ConfigurationError`, which stops the member, if that damages the running state."""
        try:
            saved = before = self._packed_in_pieces(self.machine)
            try:
                for step in self.steps_to(version):
                    saved = self._packed_in_pieces(self._restored(self.classes[step], saved))
            finally:
                self._return_to(before)
        except MachineError as error:
            self._on_error(error)
            return str(error)
        return ""

    def _packed_in_pieces(self, machine: StateMachine) -> bytes:
        """Do for this instance what `save` does, in a way that is faster for a large state."""
        return self._guarded(
            "snapshot", lambda: b"".join(checked_pieces(pack_state((machine.now_ms, machine.snapshot()))))
        )

    def _return_to(self, saved: bytes) -> None:
        """Load this state again if the machine no longer has it. A trial changes the running
        machine if its instances share their data, for example in a class attribute or in SQLite."""
        with suppress(MachineError):
            if self.save_unchecked() == saved:
                return
        with suppress(MachineError, InvalidInput):
            self.load(saved, self.version)
            now = self.save_unchecked()
            self.save_error = ""
            # A snapshot that differs at every call, for example by a clock, proves no damage.
            if state_digest(now) == state_digest(saved) or now != self.save_unchecked():
                return
        self._damage = (
            f"the trial of a migration has changed data that the instances of {self.name} share, and the old "
            f"class cannot undo that. The stored state is intact. Roll back, or give each instance its own "
            f"data, or let {type(self.machine).__name__}.restore replace all of the shared data"
        )
        raise ConfigurationError(self._damage)

    def _class_of(self, version: int) -> type[StateMachine]:
        if version not in self.classes:
            raise ConfigurationError(
                f"the data of {self.name} needs code_version {version}, but this code has only "
                f"{', '.join(map(str, sorted(self.classes)))}: run the class with that version, or name it "
                "as the previous_code of the newer class"
            )
        return self.classes[version]

    # ------------------------------------------------------------------ errors of the user's code

    def _call(self, method: str, call: Callable[[], object], size: int | None = VALUE_BYTES_MAX) -> Reply:
        try:
            return done(self._guarded(method, lambda: pack_value(call(), "its result", size)))
        except MachineError as error:
            if isinstance(cause := error.__cause__, Rejected):
                reason = getattr(cause, "reason", "")
                detail = getattr(cause, "detail", "")
                return rejected(REFUSED + self._text(reason), self._text(detail))
            return self._failed(method, error)

    def _failed(self, method: str, error: MachineError) -> Reply:
        self._on_error(error)
        # Replies are part of the digest, and the text of an exception may differ among members.
        cause = type(error.__cause__).__name__
        return rejected(FAILED, f"{self.name}.{method} failed with {cause}: see the log of any member")

    def _guarded[T](self, method: str, call: Callable[[], T]) -> T:
        """Turn what the user's code raises into a `MachineError`. Ctrl-C still ends the process."""
        if self._damage:  # Nothing may be answered or saved while the member stops.
            raise ConfigurationError(self._damage)
        try:
            return call()
        except BaseException as error:
            if self._is_from_signal(error):
                raise
            why = f"{type(error).__name__}: {self._text(error)}"
            raise MachineError(f"{self.name}.{method} failed with {why}") from error

    def _text(self, value: object) -> str:
        """Return the value as text that is short enough for a reply and can be encoded as UTF-8."""
        try:
            return str(value)[:TEXT_CHARS_MAX].encode(errors="replace").decode()
        except BaseException as error:  # `__str__` is the user's code too
            if self._is_from_signal(error):
                raise
            return type(value).__name__

    # ------------------------------------------------------------------ snapshots

    def save(self) -> bytes:
        """Return the packed state, or raise `MachineError`. This takes long for a large state,
        because it also checks that the state can be unpacked."""
        machine = self.machine
        return self._guarded(
            "snapshot", lambda: pack_value((machine.now_ms, machine.snapshot()), "its result", None)
        )

    def save_unchecked(self) -> bytes:
        """Return the packed state, or raise `MachineError`. The caller must try to unpack it, and
        pass the outcome to `on_checked`."""
        machine = self.machine
        try:
            saved = self._guarded("snapshot", lambda: pack_state((machine.now_ms, machine.snapshot())))
        except MachineError as error:
            self.save_error = str(error)
            raise
        self.saved_bytes = len(saved)
        return saved

    def on_checked(self, error: InvalidInput | None) -> None:
        self.save_error = "" if error is None else f"{self.name}.snapshot failed with InvalidInput: {error}"

    def load(self, saved: bytes, version: int = 0) -> None:
        """Take a state that `save` returned under this version, or raise `MachineError`."""
        self.machine = self._restored(self._class_of(version or min(self.classes)), saved)
        self.version = version
        self.saved_bytes = len(saved)

    def _restored(self, kind: type[StateMachine], saved: bytes) -> StateMachine:
        machine = self._guarded("__init__", kind)
        machine.now_ms = 0
        if saved:
            machine.now_ms, state = unpack_value(saved)
            self._guarded("restore", lambda: machine.restore(state))
        return machine

    def freeze(self) -> FrozenRows:
        """Save the machine's state, and return a function that yields it as snapshot rows. If
        saving fails, that function raises the error, so that only the snapshot fails and the member
        continues."""
        version = self.version
        try:
            saved = self.save_unchecked()
        except MachineError as error:
            return partial(_fail, error)
        return lambda: _rows(version, self._checked_pieces(saved))

    def _checked_pieces(self, saved: bytes) -> Iterator[bytes]:
        try:
            yield from checked_pieces(saved)
        except InvalidInput as error:
            self.on_checked(error)
            raise MachineError(self.save_error) from error
        self.on_checked(None)

    def load_rows(self) -> None:
        self.load(b"".join(self.pieces), self.version)
        for now_ms, *wire in self.unapplied:
            at_fixed_depth(partial(self.perform, wire, now_ms))
        self.pieces = []
        self.unapplied = []


def at_fixed_depth(call: Callable[[], Reply]) -> Reply:
    """Make a call with `STACK_DEPTH` frames below it. A leader, a follower and a replay reach the
    machine through different functions, so they would otherwise get a `RecursionError` at different
    places."""
    depth = 0
    frame = inspect.currentframe()
    while frame is not None:
        depth = depth + 1
        frame = frame.f_back
    return _deeper(STACK_DEPTH - depth, call)


def _deeper(frames: int, call: Callable[[], Reply]) -> Reply:
    return _deeper(frames - 1, call) if frames > 0 else call()
