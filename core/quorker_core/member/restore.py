"""Builds the first state of a cluster that is restored from a backup.

Job ids, session ids and fencing tokens are made from a position in the log: an epoch and a log
index. A restored cluster must begin at a position that no earlier cluster has reached. The backup
cannot say which position that is, because the old cluster went on after the backup, and other
restores may have happened since. So the position comes from the wall clock. It advances by
`ENTRIES_PER_MS` each millisecond, which is faster than any cluster writes entries.

The members of the new cluster are restored one by one, at different times and on different
machines, so their clocks would give different positions. Therefore only one member, the founder,
gets the restored state. Each other member gets a placeholder: an empty store at a low index, with
a configuration in which that member is a learner. A learner votes but never stands for election.
The founder is therefore the first leader, and to Raft the others are ordinary followers that need
its snapshot. The snapshot makes them voters.

Both kinds of store carry a `RestoreMark`. Members compare their marks when they connect, and refuse
members of the old cluster or of another restore. The restored cluster also gets a new identity,
because the old cluster may still be running.
"""

import re
from collections.abc import Collection
from hashlib import blake2b
from typing import Final, NamedTuple
from zlib import crc32

from quorker_core.errors import InvalidInput
from quorker_core.jobs.capacity import ADDRESSES_KEY, MEMBERS_KEY
from quorker_core.jobs.commands.catalogue import PauseRecurring, SetQueuePaused
from quorker_core.jobs.commands.outcome import ApplyResult
from quorker_core.jobs.kernel.sessions import end_session
from quorker_core.jobs.kernel.state import EPOCH_MAX, IDENTITY_BYTES, INDEX_MAX
from quorker_core.jobs.operators.control import set_queue_paused
from quorker_core.jobs.records.lifecycle import ENDED
from quorker_core.jobs.restore_keys import LARGE_VALUES_KEY, RESTORE_KEY
from quorker_core.jobs.schedules.handlers import pause_recurring
from quorker_core.jobs.store import JobStore
from quorker_core.member.state_machine import MACHINE_KEY
from quorker_core.raft.messages import ConfState, NodeId

PAUSED_BY: Final = "quorker restore"  # the author of the pauses that `pause_all` makes
# The log index of the empty store with which a member waits for the restored state. It is not 1,
# because a snapshot at index 1 counts as empty.
PLACEHOLDER_INDEX: Final = 2

# Changing one of the next four constants could give a later restore a lower log position than an
# earlier restore.
CLOCK_ORIGIN_WT: Final = 1_735_689_600_000  # 2025-01-01 UTC
# Lower restore epochs are reserved, because version 0.2.0 counted them up from 1.
FIRST_CLOCK_EPOCH: Final = 32
ENTRIES_PER_MS: Final = 32
# A restored cluster starts in the lower half of the possible log indexes, so that its log can grow.
START_INDEXES: Final = (INDEX_MAX + 1) // 2

CLOCK_SKEW_MS: Final = 60_000  # how far in the future a backup's time may be
_NUMBER: Final = re.compile("[0-9]{1,18}")


class Position(NamedTuple):
    """Identifies a position in the log. Ids and tokens that are created at a later position are
    larger."""

    epoch: int
    log_index: int

    @property
    def number(self) -> int:
        """Return the position in the form of `Kernel.position`."""
        return self.epoch * (INDEX_MAX + 1) + self.log_index


class RestoreMark(NamedTuple):
    """Identifies the restore that began a cluster. Both numbers are 0 if there was no restore.

    `backup_id` identifies the backup. `first_index` is the log index at which the cluster began; it
    is 0 on a member that still waits for the restored state.
    """

    backup_id: int = 0
    first_index: int = 0


def clock_position(now_wt: int) -> Position:
    """Return the log position that corresponds to the wall time `now_wt`."""
    epochs, index = divmod(max(0, now_wt - CLOCK_ORIGIN_WT) * ENTRIES_PER_MS, START_INDEXES)
    return Position(FIRST_CLOCK_EPOCH + epochs, PLACEHOLDER_INDEX + 1 + index)


def identity_from(*unique: bytes | int) -> str:
    """Return a cluster identity that differs whenever one of these values differs."""
    return blake2b(repr(unique).encode(), digest_size=IDENTITY_BYTES).hexdigest()


def first_position(backup: JobStore, made_wt: int, now_wt: int, epoch: int | None = None) -> Position:
    """Return the position at which a cluster that is restored from `backup` begins.

    `epoch` is the lowest epoch that the operator accepts. The result is always after the position
    of the backup. Raises `InvalidInput` if `epoch` or the clock cannot be right.
    """
    clock = clock_position(now_wt)
    if clock.epoch > EPOCH_MAX:
        raise InvalidInput(
            f"the clock of this machine shows about the year {1970 + now_wt // 31_556_952_000}, "
            "which is beyond the last restore epoch: correct the clock"
        )
    is_behind = now_wt < made_wt - CLOCK_SKEW_MS
    if epoch is None:
        if is_behind:
            raise InvalidInput(
                f"the clock of this machine is {(made_wt - now_wt) // 1000} s before the time when the backup "
                "was made, so job ids and tokens could repeat: correct the clock, or give an --epoch above "
                "that of every earlier restore"
            )
    elif not backup.epoch < epoch <= EPOCH_MAX:
        raise InvalidInput(
            f"epoch {epoch} is not above that of the backup: give {backup.epoch + 1} to {EPOCH_MAX}"
        )
    # The tokens of a backup may have a higher epoch than the backup itself: see `founding.py`.
    above = 0 if clock.number > backup.position and not is_behind else backup.position // (INDEX_MAX + 1) + 1
    if above > EPOCH_MAX:
        raise InvalidInput(f"the backup has reached the last epoch, {EPOCH_MAX}, so it cannot be restored")
    return clock._replace(epoch=max(epoch or 0, above, clock.epoch))


def begin_anew(store: JobStore, first: Position) -> None:
    """Turn the state of a backup into the first state of the founder, the member that begins the
    restored cluster.

    All sessions are lost, the member table is empty, and the cluster has no directory of large
    values yet.
    """
    _set_mark(store, RestoreMark(_backup_id(store), first.log_index))
    store.epoch = first.epoch
    store.applied_index = first.log_index - 1
    store.token_offset = 0
    if store.at_level.has_identity:
        store.identity = identity_from(store.chain, first.number)
    store.begin(store.applied_index, ApplyResult())
    for key in (ADDRESSES_KEY, MEMBERS_KEY, LARGE_VALUES_KEY, MACHINE_KEY):
        store.collections.hashes.drop(key)
    for session in list(store.sessions.values()):
        end_session(store, session, "ended before the restore of a backup", lost=True)
    store.apply(first.log_index, b"")


def pause_all(store: JobStore) -> None:
    """Pause all schedules, and all queues that a worker, a schedule or an unfinished job uses.

    A queue or schedule that was already paused keeps the author of that pause, so that it stays
    paused when the operator resumes what the restore has paused.
    """
    reason = "restored with --paused"
    names = {*store.queues, *(schedule.job.queue for schedule in store.recurring.values())}
    names.update(name for session in store.sessions.values() for name in session.queues)
    names.update(job.spec.queue for job in store.jobs.values() if job.state not in ENDED)
    for name in sorted(names):
        if not store.queues.ensure(name).paused:
            set_queue_paused(store, SetQueuePaused(name, paused=True, reason=reason, author=PAUSED_BY))
    for schedule in list(store.recurring.values()):
        if not schedule.paused:
            pause_recurring(store, PauseRecurring(schedule.id, paused=True, reason=reason, author=PAUSED_BY))


def placeholder_for(backup: JobStore) -> JobStore:
    """Return the empty store with which a member of a restored cluster waits until the first leader
    sends it the restored state."""
    store = JobStore(level=backup.level)
    _set_mark(store, RestoreMark(_backup_id(backup)))
    store.apply(PLACEHOLDER_INDEX, b"")
    return store


def is_placeholder(store: JobStore) -> bool:
    """Return whether the member with this store still waits for the restored state."""
    return store.applied_index == PLACEHOLDER_INDEX and mark_of(store).backup_id != 0


def first_configuration(store: JobStore, node_id: NodeId, members: Collection[NodeId]) -> ConfState:
    """Return the configuration with which member `node_id` starts on this store."""
    if is_placeholder(store):
        return ConfState(tuple(sorted({*members} - {node_id})), learners=(node_id,))
    return ConfState(tuple(sorted({*members, node_id})))


def mark_of(store: JobStore) -> RestoreMark:
    """Return the store's `RestoreMark`. Any client can write to its key, so a value that is not a
    number counts as 0."""
    texts = (store.collections.hashes.field(RESTORE_KEY, name) or "" for name in RestoreMark._fields)
    return RestoreMark(*(int(text) if _NUMBER.fullmatch(text) else 0 for text in texts))


def _set_mark(store: JobStore, mark: RestoreMark) -> None:
    store.collections.hashes.merge(RESTORE_KEY, dict(zip(mark._fields, map(str, mark), strict=True)))


def _backup_id(backup: JobStore) -> int:
    """Return a non-zero id for a backup, derived from the hash of all entries that it has
    applied."""
    return crc32(backup.chain) + 1
