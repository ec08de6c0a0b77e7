"""Sends snapshots to followers that need them, installs received ones, and compacts the log (§7).

Raft sees only the metadata of a snapshot. The driver moves, verifies and installs the bytes.
"""

from quorker_core.raft import confchange, rejoin
from quorker_core.raft.confchange import ConfigRefusedError
from quorker_core.raft.effects import InstallState, Truncated
from quorker_core.raft.messages import AppendResponse, InstallSnapshot, NodeId, SnapshotMeta
from quorker_core.raft.progress import FollowerProgress
from quorker_core.raft.roles import Leader
from quorker_core.raft.state import RaftState

# The leader


def send(raft: RaftState, peer: NodeId, known: FollowerProgress) -> bool:
    """Offer our newest snapshot to a peer that needs compacted entries. Return False if the peer
    seems to be down, or if a newer snapshot must be saved first."""
    if not known.recent_active:
        return False
    # If the log does not continue the snapshot, a newer snapshot is needed.
    raft.wants_snapshot = raft.snapshot.index < raft.log.first_index - 1
    if raft.wants_snapshot:
        return False
    known.on_snapshot_sent(raft.snapshot.index)
    raft.send(InstallSnapshot(raft.node_id, peer, raft.term, raft.snapshot, known.session))
    return True


def on_status(raft: RaftState, peer: NodeId, ok: bool) -> None:
    """Handle the driver's report that a snapshot has arrived at `peer`, or has not."""
    if isinstance(raft.acting_as, Leader) and peer in raft.progress:
        raft.progress[peer].on_snapshot_ended(ok)


# The follower


def on_install_snapshot(raft: RaftState, message: InstallSnapshot) -> None:
    """Handle a snapshot whose bytes have arrived. Once pending writes are durable, acknowledge the
    snapshot's index, or our commit index if the snapshot was not used."""
    if message.snapshot.term > message.term:
        return
    index = raft.log.last_index if _restore(raft, message.snapshot) else raft.commit_index
    rejoin.verify(raft, index)
    response = AppendResponse(
        raft.node_id,
        message.sender,
        raft.term,
        index,
        commit_index=raft.commit_index,
        session=message.session,
        rejoin=raft.rejoin_name,
    )
    raft.hold(response)


def _restore(raft: RaftState, snapshot: SnapshotMeta) -> bool:
    """Replace the log with the snapshot. Return False if the log already has all the snapshot's
    entries, or if the snapshot's configuration is invalid.

    The snapshot need not name us as a member: the entry that adds us may come after it.
    """
    if snapshot.index <= raft.commit_index:
        return False
    if raft.log.matches(snapshot.index, snapshot.term):
        raft.commit_to(snapshot.index)  # our log already has all entries of the snapshot
        return False
    try:
        members = confchange.restore(snapshot.conf_state, raft.progress_template())
    except ConfigRefusedError:
        return False
    committed = raft.commit_index
    last = raft.log.last_index
    raft.lane.replace(snapshot, committed, last)
    if last > committed:
        raft.effects.append(Truncated(committed + 1, last))
    raft.log.restart_after(snapshot)
    raft.commit_index = raft.applying_index = raft.config_index = snapshot.index
    raft.applying_bytes = 0  # `applied` cannot subtract entries that are no longer in the log
    raft.snapshot = raft.installing = snapshot
    raft.wants_snapshot = False
    raft.use_members(members, snapshot.index)
    return True


def on_durable(raft: RaftState, snapshot: SnapshotMeta) -> None:
    """Install a received snapshot that has become durable, unless a newer snapshot has arrived."""
    if snapshot == raft.installing:
        raft.effects.append(InstallState(snapshot))


# Everyone


def made(raft: RaftState, snapshot: SnapshotMeta, keep_from: int) -> None:
    """Record a snapshot that the driver has saved, and drop the covered entries before
    `keep_from`. It is ignored if a newer one from the leader has arrived meanwhile."""
    if not raft.snapshot.index <= snapshot.index <= raft.applied_index:
        return
    raft.snapshot = snapshot
    raft.wants_snapshot = False
    raft.log.compact(min(keep_from, snapshot.index + 1))
