"""Takes safeguards out of production code, for `without` and for the mutants of the same bugs."""

# pyright: reportPrivateUsage=false
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import partial
from pkgutil import resolve_name
from typing import Any, Final
from unittest.mock import patch

from quorker_core import self_checks
from quorker_core.jobs.records.level import Level
from quorker_core.member.log_time import LogClock
from quorker_core.packing import packb, unpackb
from quorker_core.session import ClientSession
from quorker_sim.world.clock import EPOCH_MS, NodeClock
from quorker_sim.world.crash_states import ForgetfulFileSystem

RAFT_CONFIG: Final = "quorker_transport.member.start.RaftConfig"
WRITE: Final = "quorker_transport.member.log_writer.LogWriter.write"
ENDLESS_SHARE: Final = 1e6  # of its lease, for which a holder trusts it


@contextmanager
def removed(names: Iterable[str], right_clock: NodeClock) -> Generator[None]:
    """Remove these safeguards of `SAFEGUARDS` in the block, for every run of this process. Without
    log time, leases count from the epoch of `right_clock`."""
    with ExitStack() as undo:
        for name in names:
            for change in _changes(name, right_clock):
                undo.enter_context(change)
        yield


def _changes(name: str, right_clock: NodeClock) -> Iterator[AbstractContextManager[object]]:
    match name:
        case "pre-vote" | "check-quorum":
            yield patch(RAFT_CONFIG, partial(resolve_name(RAFT_CONFIG), **{name.replace("-", "_"): False}))
        case "fsync":
            write = resolve_name(WRITE)
            images = ForgetfulFileSystem.crash_images

            def write_unsynced(writer: object) -> object:
                return write_without_sync(write, writer)

            def only_synced(files: ForgetfulFileSystem, limit: int, seed: int) -> object:
                return [next(images(files, limit, seed))]

            yield patch(WRITE, write_unsynced)
            yield patch.object(ForgetfulFileSystem, "crash_images", only_synced)
        case "local-deadline":
            yield patch("quorker_core.session.LEASE_SHARE", ENDLESS_SHARE)
        case "log-time":

            def stamp(clock: LogClock, now_ms: int, wall_ms: int, level: Level) -> tuple[int, int]:
                _, wt = stamp_with_wall_time(clock, now_ms, wall_ms, level)
                return max(0, wt - right_clock.epoch_ms), wt

            yield patch.object(LogClock, "stamp", stamp)
        case "sequence-numbers":
            yield patch.object(ClientSession, "_send_again", send_as_new)
            yield self_checks.switched(on=False)  # The session would notice before any harm is done.
        case _:
            raise AssertionError(name)


def write_without_sync(write: Callable[..., object], writer: Any) -> object:
    with patch.object(writer.disk._files, "fdatasync", return_value=None):
        return write(writer)


def stamp_with_wall_time(clock: LogClock, _: int, wall_ms: int, __: Level) -> tuple[int, int]:
    clock.wt = max(clock.wt, wall_ms)
    return max(0, clock.wt - EPOCH_MS), clock.wt


def send_as_new(session: ClientSession, seqs: Iterable[int]) -> None:
    for pending in [session._outstanding[seq] for seq in list(seqs) if seq in session._outstanding]:
        if pending.first_sent_ms >= 0 and pending not in session._unsent:
            _, command = unpackb(pending.body)
            del session._outstanding[pending.seq]
            pending.seq = session._next_seq
            pending.body = packb((pending.seq, command))
            session._next_seq += 1
            session._outstanding[pending.seq] = pending
            session._unsent.append(pending)
