"""Detects the findings about members: their connections, logs, clocks and disks.

Most findings about members follow from a `Status`, so a command can also derive them for a member
of an older version. The rest need the member's disk or its recent past.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from typing import Final

from quorker_core.member import findings as kinds
from quorker_core.member.findings import Finding
from quorker_core.member.member import Member
from quorker_core.raft.messages import NOBODY
from quorker_transport.connection import Status
from quorker_transport.member.config import LOW_BYTES
from quorker_transport.member.pacing import Recipient
from quorker_transport.network.reachability import out_of_reach

BEHIND_ENTRIES: Final = 10_000
DISK_LOW_FACTOR: Final = 8  # warn at this multiple of the free space at which new jobs are refused
OVERLOADED_MS: Final = 60_000  # how long a refusal because of overload stays in the findings


def status_findings(status: Status, low_bytes: int = LOW_BYTES) -> Iterator[Finding]:
    """Yield the findings that a member's status shows."""
    node = status.node_id
    if status.leader == NOBODY:
        why = out_of_reach(status) or "none is elected yet"
        summary = f"member {node} knows no leader, so calls to it wait ({why})"
        yield kinds.NO_LEADER.found(summary, node, remedy=no_leader_remedy(status))
    else:
        # Report on other members only if there is a leader. Without one, this member may be the one
        # that is cut off.
        yield from _other_members(status)
    if status.contradiction:
        yield kinds.MEMBERS_DISAGREE.found(status.contradiction)
    if status.rejoining:
        lost = status.rejoining.replace("_", " ")
        yield kinds.MEMBER_REJOINING.found(f"member {node} has no vote, as it may have lost its {lost}", node)
    if status.wall_ms:  # 0.1.0 reports neither its clock nor its disk
        yield from _disk_space(status, low_bytes)


def no_leader_remedy(status: Status) -> str:
    """Return the advice for a cluster without a leader. It names this member as the one to back
    up."""
    address = dict(status.addresses).get(status.node_id) or "HOST:PORT"
    return kinds.NO_LEADER.remedy.format(shlex.quote(address))


def _other_members(status: Status) -> Iterator[Finding]:
    addresses, unreachable = dict(status.addresses), dict(status.unreachable)
    for peer, why in unreachable.items():
        address = addresses.get(peer) or "an unknown address"
        summary = f"member {peer} at {address} is unreachable from member {status.node_id} ({why})"
        yield kinds.MEMBER_UNREACHABLE.found(summary, peer)
    for peer, entries in (*status.followers, (status.node_id, status.lag or 0)):
        if entries > BEHIND_ENTRIES and peer not in unreachable:
            yield kinds.MEMBER_BEHIND.found(f"member {peer} is {entries:,} log entries behind", peer)
    for peer, ahead_ms in status.clocks:
        difference = f"{abs(ahead_ms) / 1000:,.0f} s {'ahead of' if ahead_ms > 0 else 'behind'}"
        yield kinds.CLOCK_SKEW.found(f"the clock of member {peer} is {difference} the leader's", peer)


def _disk_space(status: Status, low_bytes: int) -> Iterator[Finding]:
    node = status.node_id
    disk, free = f"the disk of member {node}", f"{status.disk_free_bytes >> 20:,} MiB free"
    if status.disk_free_bytes >= DISK_LOW_FACTOR * low_bytes:
        return
    if status.disk_free_bytes >= low_bytes:
        yield kinds.DISK_LOW.found(f"{disk} has {free}, and is full at {low_bytes >> 20} MiB", node)
    elif status.leader == node:
        yield kinds.DISK_FULL.found(f"{disk} is nearly full ({free}), so new jobs are refused", node)
    else:
        # The usual remedy does not apply to a follower, because deleted jobs are removed early only
        # when the leader's disk is full.
        summary = f"{disk} is nearly full ({free}), so that member will stop storing jobs"
        yield kinds.DISK_FULL.found(summary, node, remedy=kinds.DISK_LOW.remedy)


def member_findings(member: Member[Recipient], status: Status, low_bytes: int) -> Iterator[Finding]:
    """Yield the findings about this member and its view of the other members."""
    replica, node = member.replica, status.node_id
    yield from status_findings(status, low_bytes)
    if member.disk_speed.is_slow(replica.now_ms):
        seconds = member.disk_speed.stalled_ms(replica.now_ms) / 1000
        yield kinds.DISK_SLOW.found(
            f"the disk of member {node} has just stalled for {seconds:.1f} s in all", node
        )
    elif replica.raft.disk_stalled and replica.has_space:
        yield kinds.DISK_SLOW.found(f"a write to the disk of member {node} hangs", node)
    if member.overloaded_ms is not None and replica.now_ms - member.overloaded_ms < OVERLOADED_MS:
        yield kinds.OVERLOADED.found(
            f"member {node} has refused commands that came faster than it commits", node
        )
