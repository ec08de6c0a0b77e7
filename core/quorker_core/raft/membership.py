"""Implements membership changes: when they may be proposed, when they take effect, what follows
(§4, §6).

A member decides with the newest configuration that it has applied. The paper uses the newest one in
the log instead; the choice here is that of etcd's Raft library. Three rules make it safe: only one
change may be pending, a new leader assumes that one is, and no member campaigns with a committed
change that it has not applied.
"""

from dataclasses import replace

from quorker_core.raft import confchange, reads, replication
from quorker_core.raft.confchange import ConfigChange
from quorker_core.raft.log import RaftLog, payload_bytes
from quorker_core.raft.messages import CONFIG_KINDS, NOBODY, NORMAL, Entry, EntryKind
from quorker_core.raft.roles import Leader
from quorker_core.raft.state import RaftState


def admit(raft: RaftState, leader: Leader, entry: Entry) -> Entry:
    """Return the entry, or an empty entry in place of a configuration change that is invalid or
    must wait."""
    if entry.kind is NORMAL:
        return entry
    change = decode(entry)
    if change is None or must_wait(raft, leader, change):
        return replace(entry, data=b"", kind=NORMAL)
    leader.pending_config_index = entry.index
    return entry


def decode(entry: Entry) -> ConfigChange | None:
    """Return the change in a configuration entry; None if it holds none."""
    if entry.kind not in CONFIG_KINDS:
        return None
    try:
        return confchange.decode_change(entry.data, entry.kind)
    except ValueError:
        return None


def must_wait(raft: RaftState, leader: Leader, change: ConfigChange) -> bool:
    """Return whether the change must wait, because another is pending or a joint configuration must
    be left first."""
    if raft.config.disable_config_validation:
        return False
    is_pending = leader.pending_config_index > raft.applied_index
    return is_pending or raft.configuration.is_joint is not change.leaves_joint


def would_take_effect(raft: RaftState, change: ConfigChange) -> bool:
    """Return whether we lead, no change is under way, and the configuration allows this one."""
    if not isinstance(raft.acting_as, Leader) or must_wait(raft, raft.acting_as, change):
        return False
    try:
        confchange.apply_change((raft.configuration, raft.progress), change, raft.progress_template())
    except confchange.ConfigRefusedError:
        return False
    return True


def on_applied(raft: RaftState, index: int) -> None:
    """Record that all entries up to `index` are applied, and let their configuration changes take
    effect."""
    apply_changes(raft, index)
    before, raft.applied_index = raft.applied_index, index
    raft.applying_index = max(raft.applying_index, index)
    leader = raft.acting_as
    if isinstance(leader, Leader):
        done = payload_bytes(raft.log.entries(before + 1, index + 1))
        leader.uncommitted_bytes = max(0, leader.uncommitted_bytes - done)
        leave_joint_if_due(raft, leader)


def apply_changes(raft: RaftState, index: int) -> None:
    """Let the configuration changes up to `index` take effect, each once."""
    entries = raft.log.entries(raft.config_index + 1, index + 1)
    raft.config_index = max(raft.config_index, index)
    for entry in entries:
        if entry.kind is not NORMAL:
            _apply(raft, entry)


def _apply(raft: RaftState, entry: Entry) -> None:
    """Apply the configuration change in `entry`. Every member skips an impossible change, so all
    stay in agreement."""
    change = decode(entry)
    if change is None:
        return
    members = raft.configuration, raft.progress
    try:
        members = confchange.apply_change(members, change, raft.progress_template())
    except confchange.ConfigRefusedError:
        return
    switch(raft, members, entry.index)


def switch(raft: RaftState, members: confchange.Members, index: int) -> None:
    """Switch to the configuration `members` as of entry `index`."""
    raft.use_members(members, index)
    leader = raft.acting_as
    if isinstance(leader, Leader) and _may_lead(raft):
        _count_anew(raft, leader)
    elif isinstance(leader, Leader) and raft.config.step_down_on_removal:
        raft.become_follower(raft.term, NOBODY)


def _count_anew(raft: RaftState, leader: Leader) -> None:
    """Review all that waits for other members: entries, a transfer and reads. With other voters,
    the responses so far may be enough, and new members need the log."""
    if replication.maybe_commit(raft):
        replication.on_commit(raft, leader)
    else:
        replication.request_all(raft, leader, send_if_empty=False)
    if leader.transfer_to not in raft.configuration.voters:
        leader.transfer_to = NOBODY
    reads.confirm(raft, leader)


def _may_lead(raft: RaftState) -> bool:
    own = raft.progress.get(raft.node_id)
    return own is not None and not own.is_learner


def leave_joint_if_due(raft: RaftState, leader: Leader) -> None:
    """Append the empty change that ends a joint configuration, if that configuration is applied and
    has `auto_leave` set.

    Nothing is appended during a leadership transfer; the next applied entry tries again.
    """
    if not raft.configuration.auto_leave or raft.applied_index < leader.pending_config_index:
        return
    if leader.transfer_to == NOBODY and raft.node_id in raft.progress:
        leader.pending_config_index = raft.log.last_index + 1
        entry = Entry(raft.term, leader.pending_config_index, b"", EntryKind.CONFIG_V2)
        replication.append(raft, leader, (entry,))


def proven_commit(log: RaftLog) -> int:
    """Return the index up to which the log must be committed, judging by its entries alone. That is
    the index of the second newest configuration change, or 0.

    A change is proposed only after the previous one was applied, but a restart may lose the commit
    index. A member that is two changes behind could win an election in a configuration that shares
    no majority with the newest.
    """
    entries = log.entries(log.first_index, log.last_index + 1)
    changes = [entry.index for entry in entries if entry.kind in CONFIG_KINDS]
    return changes[-2] if len(changes) > 1 else 0


def has_unapplied_change(raft: RaftState) -> bool:
    """Return whether a committed configuration change has not taken effect here."""
    unapplied = raft.log.entries(raft.applied_index + 1, raft.commit_index + 1)
    return any(entry.kind in CONFIG_KINDS for entry in unapplied)
