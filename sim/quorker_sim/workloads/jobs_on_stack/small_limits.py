"""Lowers the limits of real members in a `disk_trial`, so that a short run reaches them.

Each limit is divided and not replaced, so that the product's own values still matter.
"""

from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from functools import partial, partialmethod
from typing import Final
from unittest.mock import patch

from quorker_core.jobs.kernel.snapshot import SnapshotView
from quorker_core.member import disk_trouble
from quorker_core.member.config import ReplicaConfig
from quorker_transport.directory import disk_thread, snapshot_receiver, snapshot_sender, snapshots
from quorker_transport.member import log_writer, start

CHUNK_BYTES: Final = 256  # The first chunk must hold the first row of a snapshot.
CLAIM_ENTRIES: Final = 4  # log entries between two comparisons of the members' digests
DIVISORS: Final = (
    (snapshot_sender, "WINDOW_BYTES", 2_048),
    (snapshot_receiver, "CONFIRM_BYTES", 2_048),
    (snapshot_receiver, "WAITING_BYTES_MAX", 4_096),
    (snapshots, "WRITE_BYTES", 512),
    (snapshot_sender, "TRANSFER_SECONDS", 20),
    (disk_thread, "COPY_WRITTEN_MS", 10),
    (log_writer, "SLOW_WRITE_MS", 5),
    (disk_trouble, "SLOW_DISK_MS", 5),
)


@contextmanager
def small_limits() -> Generator[None]:
    with ExitStack() as undo:
        for owner, name, value in (
            *((module, name, getattr(module, name) // divisor) for module, name, divisor in DIVISORS),
            (SnapshotView, "chunks", partialmethod(SnapshotView.chunks, limit_bytes=CHUNK_BYTES)),
            (start, "ReplicaConfig", partial(ReplicaConfig, claim_every_entries=CLAIM_ENTRIES)),
        ):
            undo.enter_context(patch.object(owner, name, value))
        yield
