"""Builds cases that are staged step by step for one bug each. Leaders and partitions are fixed,
except for a few random draws.

Unlike the cases in `cases`, they do not start from a profile, and are as small as possible.
"""

from typing import Final

from quorker_sim.cases.case import Case, by_time
from quorker_sim.cases.devices import DiskKnobs, NetworkKnobs
from quorker_sim.cases.faults import Fault, FaultKind
from quorker_sim.cluster.cases.knobs import RaftKnobs
from quorker_sim.cluster.cases.operations import MemberOp, OpKind, ProposeOp, RaftOp, SwapOp
from quorker_sim.cluster.cases.subjects import BareRaft
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS

_CHANGED_NS: Final = 100 * MS
_APPENDS: Final = 0  # the `amount` with which a filter fault drops AppendEntries


def _exchange(seed: int, split_ns: int, plan: tuple[Fault, ...], network: NetworkKnobs) -> Case:
    """Return a case in which the leader, member 1, replaces member 3 by member 4 in one joint
    change. Then the network splits members 1 and 4 from members 2 and 3.

    So the old and the new voters each have a majority without a common member. There are no other
    operations before the split, so the two sides differ by the change alone.
    """
    ops: list[RaftOp] = [ProposeOp(at_ns, 1) for at_ns in range(30 * MS, 60 * MS, 5 * MS)]
    ops.append(SwapOp(_CHANGED_NS, 4, replaces=3))
    ops.extend(ProposeOp(at_ns, node) for at_ns in range(130 * MS, 300 * MS, 4 * MS) for node in (1, 2))
    begin = Fault(15 * MS, FaultKind.CAMPAIGN, MS, node=1)
    split = Fault(_CHANGED_NS + split_ns, FaultKind.SPLIT, 180 * MS, amount=0b10010)
    return Case(
        BareRaft(spares=1, ops=tuple(ops), raft=RaftKnobs(election_ms=30, heartbeat_ms=6, pre_vote=False)),
        seed=seed,
        chaos_ns=320 * MS,
        plan=by_time((begin, split, *plan)),
        network=network,
        disk=DiskKnobs(latency="exponential", median_ns=2 * MS),
    )


def exchanging_late(seed: int) -> Case:
    """Return a case in which the leaving member applies the change late, and may still believe it
    is a voter."""
    split_ns = Stream(seed, "exchanging late").between(2, 30) * MS
    late = Fault(_CHANGED_NS - 5 * MS, FaultKind.SLOW_APPLIER, 250 * MS, node=3, amount=100 * MS)
    return _exchange(seed, split_ns, (late,), NetworkKnobs(median_ns=MS))


def exchanging_forgetful(seed: int) -> Case:
    """Return a case in which the leaving member has a slow disk, crashes soon after the membership
    change, restarts and campaigns first."""
    draw = Stream(seed, "exchanging forgetful")
    split_ns = draw.between(10, 25) * MS
    plan = (
        Fault(_CHANGED_NS - 2 * MS, FaultKind.DISK_SLOW, 20 * MS, node=3, amount=4),
        Fault(_CHANGED_NS + draw.between(20, 35) * MS, FaultKind.CRASH, MS // 2, node=3),
        Fault(_CHANGED_NS + split_ns + draw.between(31, 36) * MS, FaultKind.CAMPAIGN, MS, node=3),
    )
    return _exchange(seed, split_ns, plan, NetworkKnobs(median_ns=MS))


def exchanging_unheard(seed: int) -> Case:
    """Return a case in which the network splits before the other members learn that a membership
    change is committed."""
    split_ns = Stream(seed, "exchanging unheard").between(16, 50) * MS // 2
    return _exchange(seed, split_ns, (), NetworkKnobs(median_ns=6 * MS))


def reborn(seed: int) -> Case:
    """Return a case in which a leader with a stalled disk crashes and leads again, without the
    entries that only member 2 has.

    Member 2 receives nothing after the crash, and member 3 gets no appends. Member 2's
    acknowledgements to the crashed process are still in flight.
    """
    draw = Stream(seed, "reborn")
    died_ns = draw.between(66, 78) * MS
    plan = (
        Fault(15 * MS, FaultKind.CAMPAIGN, MS, node=1),
        Fault(60 * MS, FaultKind.FILTER, 120 * MS, node=3, amount=_APPENDS),
        Fault(60 * MS, FaultKind.DISK_STALL, died_ns + MS - 60 * MS, node=1),
        Fault(died_ns, FaultKind.CRASH, MS // 2, node=1),
        Fault(died_ns, FaultKind.DEAF, 100 * MS, node=2),
        Fault(died_ns + 2 * MS, FaultKind.CAMPAIGN, MS, node=1),
    )
    return Case(
        BareRaft(
            ops=tuple(ProposeOp(at_ns, 1) for at_ns in range(30 * MS, 180 * MS, MS)),
            raft=RaftKnobs(election_ms=40, heartbeat_ms=8, pre_vote=False, check_quorum=False),
        ),
        seed=seed,
        chaos_ns=200 * MS,
        plan=plan,
        network=NetworkKnobs(median_ns=MS, late_ppm=400_000, late_max_ns=60 * MS),
        disk=DiskKnobs(median_ns=MS // 2),
    )


def waking(seed: int) -> Case:
    """Return a case in which a frozen follower wakes up to appends from two leaders: an old one
    that reaches nobody else, and the new one."""
    draw = Stream(seed, "waking")
    plan = (
        Fault(15 * MS, FaultKind.CAMPAIGN, MS, node=1),
        Fault(60 * MS, FaultKind.BRIDGE, 120 * MS, node=2, amount=0b10),
        Fault(draw.between(60, 80) * MS, FaultKind.PAUSE, draw.between(40, 70) * MS, node=2),
        Fault(draw.between(85, 100) * MS, FaultKind.CAMPAIGN, MS, node=3),
    )
    return Case(
        BareRaft(
            voters=5,
            ops=tuple(ProposeOp(at_ns, 1) for at_ns in range(30 * MS, 130 * MS, 2 * MS)),
            raft=RaftKnobs(election_ms=60, heartbeat_ms=8, pre_vote=False, check_quorum=False),
        ),
        seed=seed,
        chaos_ns=200 * MS,
        plan=plan,
        network=NetworkKnobs(median_ns=MS),
    )


def shuffled(seed: int) -> Case:
    """Return a case in which a new member gets a long log entry by entry, out of order and with
    duplicates."""
    ops = [ProposeOp(at_ns, 0, count=4) for at_ns in range(100 * MS, 200 * MS, 4 * MS)]
    return Case(
        BareRaft(
            voters=1,
            spares=1,
            ops=(*ops, MemberOp(210 * MS, OpKind.ADD_LEARNER, 2)),
            raft=RaftKnobs(max_append_bytes=1),
        ),
        seed=seed,
        chaos_ns=500 * MS,
        events_max=16_000,
        network=NetworkKnobs(latency="heavy", median_ns=2 * MS, duplicate_ppm=300_000),
    )


def overwritten(seed: int) -> Case:
    """Return a case in which a follower with a stalled disk gets entries of an isolated leader,
    then those of the next one.

    The first write finishes before the second. By then the new entries are committed elsewhere.
    """
    draw = Stream(seed, "overwritten")
    plan = (
        Fault(15 * MS, FaultKind.CAMPAIGN, MS, node=1),
        *(Fault(58 * MS, FaultKind.LINK, 100 * MS, node=1, peer=peer) for peer in (2, 3, 4)),
        Fault(59 * MS, FaultKind.DISK_STALL, draw.between(35, 60) * MS, node=5),
        Fault(draw.between(68, 75) * MS, FaultKind.CAMPAIGN, MS, node=2),
    )
    ops = (ProposeOp(at_ns, 1) for at_ns in range(30 * MS, 50 * MS, 5 * MS))
    return Case(
        BareRaft(
            voters=5,
            ops=(*ops, ProposeOp(60 * MS, 1, count=4)),
            raft=RaftKnobs(election_ms=60, heartbeat_ms=8, pre_vote=False, check_quorum=False),
        ),
        seed=seed,
        chaos_ns=200 * MS,
        plan=plan,
        network=NetworkKnobs(median_ns=MS),
        disk=DiskKnobs(median_ns=2 * MS),
    )
