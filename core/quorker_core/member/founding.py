"""Gives a cluster its identity, and keeps its ids apart from those of an earlier cluster.

A name does not identify a cluster: members that start on empty directories found a new cluster with
the old name. So the leader draws an identity, and puts it into the log entry that raises the format
level to 7 or higher. A new cluster writes that entry before its first command.

Job ids and fencing tokens are made from the log index, which starts at 1 in every new cluster. The
same entry therefore moves the tokens of a new cluster forward to the position of the wall clock, at
which a restored cluster would begin (`restore.py`). The log index itself does not change, and the
store keeps the difference in `token_offset`. A cluster that is upgraded keeps counting as before.
"""

from quorker_core.jobs.commands.bounds import FIRST_LEVEL
from quorker_core.jobs.kernel.state import EPOCH_MAX, IDENTITY_BYTES
from quorker_core.jobs.levels import LEVELS
from quorker_core.jobs.store import JobStore
from quorker_core.member.log_time import founding_in
from quorker_core.member.restore import clock_position, identity_from
from quorker_core.raft.config import DurableState


def draw_founding(store: JobStore, level: int, seed: int, now_wt: int) -> bytes:
    """Return the `founding` argument of `JobStore.raise_level` for a raise to `level`, or b"" if
    the cluster needs none. `seed` is a random number of this process."""
    if store.identity or not LEVELS[level].has_identity:
        return b""
    identity = bytes.fromhex(identity_from(seed, now_wt))
    first = clock_position(now_wt)
    is_new = store.level == FIRST_LEVEL and not store.epoch
    return identity + first.number.to_bytes(8, "big") if is_new and first.epoch <= EPOCH_MAX else identity


def committed_identity(durable: DurableState, store: JobStore) -> str:
    """Return the identity that a member's store will have once it has replayed its log, or ""."""
    committed = (entry for entry in durable.entries if entry.index <= durable.hard_state.commit_index)
    foundings = (founding for entry in committed if (founding := founding_in(entry)))
    return store.identity or next(foundings, b"")[:IDENTITY_BYTES].hex()
