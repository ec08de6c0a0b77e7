"""Records all inputs of a member's core in the file `NodeConfig.record`, for a replay.

The format is `quorker_core.wire.recording`. If the file cannot be written, the recording ends and
the member continues.
"""

import os
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import BinaryIO, Final

from quorker_core.errors import ConfigurationError
from quorker_core.jobs.store import JobStore
from quorker_core.member.effects import ReplicaEffect
from quorker_core.member.replica import Replica, ReplicaConfig
from quorker_core.raft.confchange import ConfigChange, encode_change
from quorker_core.raft.config import DurableState
from quorker_core.raft.messages import Message, SnapshotMeta
from quorker_core.wire.raft_codec import RaftEncoder
from quorker_core.wire.recording import (
    FRAME,
    Beginning,
    Framer,
    InputKind,
    effects_fingerprint,
    encode_beginning,
    encode_input,
    state_fingerprint,
    to_primitive,
)
from quorker_core.wire.recording_magic import MAGIC
from quorker_transport.loggers import get_logger

log = get_logger("quorker.transport.recorder")

RECORDINGS_MAX: Final = 10_000  # each start of a member records to a new, numbered file


def store_bytes(store: JobStore) -> bytes:
    return b"".join(store.snapshot().chunks())


class Recorder:
    """Writes a recording to one file. The recording ends at `bytes_max`, at a write error or with
    `close`."""

    def __init__(self, path: Path, bytes_max: int) -> None:
        """Create a new file, numbered if others exist. Raises `ConfigurationError`."""
        self.path, self._file = _create(path)
        self._bytes_left = bytes_max
        self._framer = Framer()
        self._write(MAGIC)

    @property
    def is_open(self) -> bool:
        return self._file is not None

    def begin(self, beginning: Beginning) -> None:
        self._append(encode_beginning(beginning))

    def add(self, kind: InputKind, arguments: Sequence[object], fingerprint: int) -> None:
        if self._file is None:
            return
        self._append(encode_input(kind, time.monotonic_ns(), time.time_ns(), arguments, fingerprint))

    def flush(self) -> None:
        """Hand the data to the system, so that it survives a crash of this process."""
        if self._file is not None:
            try:
                self._file.flush()
            except OSError as error:
                self._give_up(f"it cannot be written: {error.strerror}")

    def close(self, why: str = "the member stopped") -> None:
        if self._file is not None:
            payload = encode_input(InputKind.END, time.monotonic_ns(), time.time_ns(), (why,), 0)
            self._write(self._framer.frame(payload))
            self.flush()
        if self._file is not None:
            try:
                self._file.close()
            except OSError as error:
                self._give_up(f"it cannot be written: {error.strerror}")
            self._file = None

    def _append(self, payload: bytes) -> None:
        frame_bytes = len(payload) + FRAME.size
        if frame_bytes > self._bytes_left:
            log.warning("recording %s has reached its maximum size and ends; the member continues", self.path)
            self.close("it has reached its size")
            return
        self._bytes_left -= frame_bytes
        self._write(self._framer.frame(payload))

    def _write(self, data: bytes) -> None:
        if self._file is not None:
            try:
                self._file.write(data)
            except OSError as error:
                self._give_up(f"it cannot be written: {error.strerror}")

    def _give_up(self, why: str) -> None:
        log.warning("recording %s ends: %s; the member continues", self.path, why)
        self._file = None


def _create(path: Path) -> tuple[Path, BinaryIO | None]:
    for number in range(1, RECORDINGS_MAX):
        free = path if number == 1 else path.with_name(f"{path.name}.{number}")
        try:
            return free, open(free, "xb", buffering=1 << 16, opener=_private)
        except FileExistsError:
            continue
        except OSError as error:
            raise ConfigurationError(
                f"recording {free} cannot be written: {error.strerror}: name another file"
            ) from None
    raise ConfigurationError(f"there are {RECORDINGS_MAX} recordings named {path}: move some of them away")


def _private(path: str, flags: int) -> int:
    """Create the file for this user only, because it contains all arguments."""
    return os.open(path, flags, 0o600)


class RecordedReplica(Replica):
    """A replica that records each input, with a fingerprint of the resulting state or effects.

    The methods listed in `_INPUTS` are all recorded in the same way, so their overrides are
    generated.
    """

    recorder: Recorder
    encoder: RaftEncoder
    draining = False

    def remember(self, kind: InputKind, *arguments: object) -> None:
        self.recorder.add(kind, arguments, state_fingerprint(self.raft, self.store_index))

    def receive(self, message: Message) -> None:
        super().receive(message)
        self.remember(InputKind.RECEIVE, self.encoder.encode(message))

    def request_snapshot(self) -> None:
        """Record the request if it comes from the driver. A replay repeats the requests that
        `drain` makes by itself."""
        super().request_snapshot()
        if not self.draining:
            self.remember(InputKind.REQUEST_SNAPSHOT)

    def snapshot_loaded(self, meta: SnapshotMeta, store: JobStore) -> None:
        loaded = (store_bytes(store), store.epoch)  # encode the store before the replica changes it
        super().snapshot_loaded(meta, store)
        self.remember(InputKind.SNAPSHOT_LOADED, to_primitive(meta), *loaded)

    def drain(self) -> list[ReplicaEffect]:
        """Return and record the replica's effects. If there are any, flush the recording, because
        the driver performs them next."""
        self.draining = True
        effects = super().drain()
        self.draining = False
        self.recorder.add(InputKind.DRAIN, (), effects_fingerprint(effects))
        if effects:
            self.recorder.flush()
        return effects


_INPUTS: Final = (
    *("submit", "read", "observe_time", "tick", "persisted", "campaign", "transfer", "change_members"),
    *("snapshot_saved", "snapshot_failed", "snapshot_status", "peer_unreachable", "disk_latency"),
    *("disk_space", "raise_level", "need_level", "space_snapshots", "announce_commit", "allow_rounds"),
    *("postpone_maintenance", "found_at"),
)
"""Methods of the replica, each named like its `InputKind`."""


def _recorded(name: str) -> Callable[..., object]:
    method = getattr(Replica, name)
    kind = InputKind[name.upper()]

    def call(self: RecordedReplica, *arguments: object, **options: object) -> object:
        result = method(self, *arguments, **options)
        self.remember(kind, *map(_plain, arguments), *options.values())
        return result

    return call


def _plain(argument: object) -> object:
    if isinstance(argument, ConfigChange):
        return encode_change(argument)
    return to_primitive(argument) if isinstance(argument, SnapshotMeta) else argument


for _name in _INPUTS:
    setattr(RecordedReplica, _name, _recorded(_name))


def start_recorded(
    recorder: Recorder,
    config: ReplicaConfig,
    durable: DurableState,
    store: JobStore,
    now_ms: int,
    wall_ms: int,
) -> RecordedReplica:
    """Start a replica like `Replica.start`, and record the arguments."""
    recorder.begin(
        Beginning(
            node_id=config.raft.node_id,
            config=to_primitive(config),
            durable=durable,
            store=store_bytes(store),
            epoch=store.epoch,
            limits=to_primitive(store.wanted),
            now_ms=now_ms,
            wall_ms=wall_ms,
            monotonic_ns=time.monotonic_ns(),
            wall_ns=time.time_ns(),
        )
    )
    replica = RecordedReplica.start(config, durable, store, now_ms, wall_ms)
    assert isinstance(replica, RecordedReplica)
    replica.recorder = recorder
    replica.encoder = RaftEncoder()
    return replica
