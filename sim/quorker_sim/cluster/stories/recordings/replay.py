"""Replays the recording of a real member and compares the core input by input.

A difference means that the core is not pure, or has changed.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from quorker_core.errors import CorruptionError, ProtocolError
from quorker_core.jobs.kernel.snapshot import BadSnapshot
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.store import JobStore
from quorker_core.member.effects import ReplicaEffect
from quorker_core.member.replica import Replica, ReplicaConfig
from quorker_core.raft.confchange import decode_change
from quorker_core.raft.messages import SnapshotMeta
from quorker_core.wire import raft_codec
from quorker_core.wire.recording import (
    Input,
    InputKind,
    Recording,
    effects_fingerprint,
    from_primitive,
    state_fingerprint,
)
from quorker_sim.stories.words import shortened

K = InputKind


@dataclass(frozen=True, slots=True)
class Difference:
    """Describes the first input after which the core differs from the recorded one."""

    input: Input
    what: str

    def __str__(self) -> str:
        name = self.input.kind.name.lower()
        return f"input {self.input.number} ({name}, at byte {self.input.offset}): {self.what}"


def replay(
    recording: Recording,
    on_begin: Callable[[Replica], None] = lambda _: None,
    on_input: Callable[[Input, Sequence[ReplicaEffect]], None] = lambda _, __: None,
) -> Difference | None:
    """Replays a recording. Returns the first difference, or None. Raises `CorruptionError`."""
    replica = start(recording)
    on_begin(replica)
    for each in recording.inputs:
        try:
            effects = perform(replica, each)
        except (ProtocolError, BadSnapshot) as error:
            raise CorruptionError(recording.name, each.offset, f"input {each.number}: {error}") from None
        except Exception as error:  # noqa: BLE001  # The recorded member raised no error.
            return Difference(each, f"it raises {type(error).__name__}: {error}")
        wrong = _compare(replica, each, effects)
        if wrong:
            return Difference(each, wrong)
        on_input(each, effects)
    return None


def start(recording: Recording) -> Replica:
    """Return the core at the start of the recording. Raises `CorruptionError`."""
    beginning = recording.beginning
    try:
        config = from_primitive(ReplicaConfig, beginning.config)
        limits = None if beginning.limits is None else from_primitive(StoreLimits, beginning.limits)
        store = restored(beginning.store, beginning.epoch, limits)
    except (ProtocolError, BadSnapshot) as error:
        raise CorruptionError(recording.name, 0, f"its beginning makes no sense here: {error}") from None
    return Replica.start(config, beginning.durable, store, beginning.now_ms, beginning.wall_ms)


def restored(content: bytes, epoch: int, limits: StoreLimits | None) -> JobStore:
    store = JobStore.restore([content], limits)
    store.epoch = epoch
    return store


def perform(replica: Replica, each: Input) -> Sequence[ReplicaEffect]:
    """Gives one input to the core. Only DRAIN returns effects."""
    if each.kind is K.DRAIN:
        return replica.drain()
    match each.kind, each.arguments:
        case K.RECEIVE, (message,):
            replica.receive(raft_codec.decode(message))
        case K.SNAPSHOT_SAVED, (meta,):
            replica.snapshot_saved(from_primitive(SnapshotMeta, meta))
        case K.SNAPSHOT_LOADED, (meta, content, epoch):
            store = restored(content, epoch, replica.store.wanted)
            replica.snapshot_loaded(from_primitive(SnapshotMeta, meta), store)
        case K.SNAPSHOT_STATUS, (peer, ok):
            replica.snapshot_status(peer, ok=ok)
        case K.CHANGE_MEMBERS, (change, group):
            replica.change_members(decode_change(change), group)
        case K.DISK_SPACE, (low,):
            replica.disk_space(low=low)
        case kind, arguments:
            _plain_inputs(replica)[kind](*arguments)
    return ()


def _plain_inputs(replica: Replica) -> dict[InputKind, Callable[..., object]]:
    """Return the methods that take the arguments of an input as they were recorded."""
    return {
        K.SUBMIT: replica.submit, K.READ: replica.read, K.OBSERVE_TIME: replica.observe_time, K.TICK: replica.tick,
        K.PERSISTED: replica.persisted, K.SNAPSHOT_FAILED: replica.snapshot_failed, K.CAMPAIGN: replica.campaign,
        K.TRANSFER: replica.transfer, K.PEER_UNREACHABLE: replica.peer_unreachable, K.FOUND_AT: replica.found_at,
        K.DISK_LATENCY: replica.disk_latency, K.REQUEST_SNAPSHOT: replica.request_snapshot,
        K.RAISE_LEVEL: replica.raise_level, K.NEED_LEVEL: replica.need_level, K.ALLOW_ROUNDS: replica.allow_rounds,
        K.SPACE_SNAPSHOTS: replica.space_snapshots, K.ANNOUNCE_COMMIT: replica.announce_commit,
        K.POSTPONE_MAINTENANCE: replica.postpone_maintenance,
    }  # fmt: skip


def _compare(replica: Replica, each: Input, effects: Sequence[ReplicaEffect]) -> str:
    if each.kind is K.DRAIN:
        if effects_fingerprint(effects) != each.fingerprint:
            names = [type(effect).__name__ for effect in effects]
            return f"it gave other effects than these {len(effects)}: {shortened(names, 8)}"
    elif state_fingerprint(replica.raft, replica.store_index) != each.fingerprint:
        raft = replica.raft
        return (
            f"it left another state than {raft.role.value} in term {raft.term}, log to {raft.last_index}, "
            f"committed to {raft.commit_index}, applied to {replica.store_index}"
        )
    return ""
