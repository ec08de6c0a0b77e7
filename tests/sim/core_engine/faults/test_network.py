"""Network faults hit the right links for the right time."""

from itertools import combinations, pairwise

import pytest

from quorker_sim.cases.case import Case
from quorker_sim.cases.fault_targets import unseen
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cluster.cases.message_keys import FILTERED
from quorker_sim.cluster.cases.subjects import BareRaft
from quorker_sim.cluster.generators.faults import OF_NETWORKS
from quorker_sim.core_engine.members.driver import leader_of
from quorker_sim.sans_io.links import Link
from quorker_sim.stories.trace import Trace
from quorker_sim.workloads.bare_raft.node import SimNode
from quorker_sim.workloads.bare_raft.run import Cluster
from quorker_sim.workloads.profiles import SHORT, expand
from quorker_sim.world.units import MS


class Struck:
    """A healthy cluster with one fault, from 500 ms on for 200 ms."""

    def __init__(
        self, kind: FaultKind, amount: int = 0, target: Target = Target.ANY, voters: int = 5
    ) -> None:
        fault = Fault(500 * MS, kind, 200 * MS, target, 2, amount)
        self.cluster = Cluster(Case(BareRaft(voters=voters), seed=3, plan=(fault,)), Trace())
        for node in self.cluster.nodes.values():
            node.start()
        self.cluster.nemesis.start()

    def at(self, at_ms: int) -> None:
        self.cluster.world.kernel.run(until=at_ms * MS)

    def links(self) -> dict[tuple[int, int], Link]:
        ids = list(self.cluster.nodes)
        return {
            (one, other): self.cluster.world.network.link(one, other)
            for one in ids
            for other in ids
            if one != other
        }

    def cut(self) -> set[tuple[int, int]]:
        return {pair for pair, link in self.links().items() if link.cuts}

    def clogged(self) -> set[int]:
        ids = list(self.cluster.nodes)
        return {node for node in ids if all(self.links()[node, o].clogs for o in ids if o != node)}


@pytest.mark.parametrize("count", [3, 4, 5, 7])
def test_ring_partition_gives_every_member_a_different_majority(count: int) -> None:
    ring = list(range(1, count + 1))
    cut = unseen(ring)
    heard = [frozenset(one for one in ring if (one, node) not in cut) for node in ring]
    assert {len(each) for each in heard} == {count // 2 + 1}
    assert all(one != other for one, other in combinations(heard, 2))


def test_ring_partition_heals_when_the_fault_ends() -> None:
    struck = Struck(FaultKind.RING, amount=7)
    struck.at(600)
    assert len(struck.cut()) == 10  # 10 of 20 links: each of five members cannot reach two others
    struck.at(750)
    assert struck.cut() == set()


def test_flapping_fault_repeatedly_disconnects_and_reconnects_a_member() -> None:
    struck = Struck(FaultKind.FLAPPING, amount=30)
    seen: list[int] = []
    for at_ms in range(505, 800, 10):
        struck.at(at_ms)
        seen.append(len(struck.cut()))
    assert set(seen) == {0, 8}
    changes = sum(one != other for one, other in pairwise(seen))
    assert changes in (5, 6, 7)  # one change every 30 ms, for 200 ms
    assert seen[-8:] == [0] * 8


def test_flapping_fault_aimed_at_the_leader_cuts_the_current_leader_off() -> None:
    struck = Struck(FaultKind.FLAPPING, amount=190, target=Target.LEADER)
    struck.at(499)
    leader = leader_of(struck.cluster.nodes)
    struck.at(505)
    assert leader is not None
    assert {one for one, other in struck.cut() if other != leader.id} == {leader.id}


def test_swizzle_fault_clogs_half_of_the_members_one_by_one_and_then_unclogs_them() -> None:
    struck = Struck(FaultKind.SWIZZLE, amount=11)
    stages: list[frozenset[int]] = []
    for at_ms in range(500, 720):
        struck.at(at_ms)
        stage = frozenset(struck.clogged())
        if not stages or stages[-1] != stage:
            stages.append(stage)
    sizes = [len(stage) for stage in stages]
    assert max(sizes) == 3
    assert sizes == [0, 1, 2, 3, 2, 1, 0]


@pytest.mark.parametrize("place", range(len(FILTERED)))
def test_filter_fault_drops_one_kind_of_message_on_all_links_of_its_target(place: int) -> None:
    struck = Struck(FaultKind.FILTER, amount=place)
    struck.at(600)
    for (one, other), link in struck.links().items():
        swallowed = link.hardship.swallowed if link.hardship is not None else {}
        assert swallowed == ({tuple(FILTERED)[place]: 1} if 2 in (one, other) else {})
    struck.at(750)
    assert not any(
        link.hardship and any(link.hardship.swallowed.values()) for link in struck.links().values()
    )


def test_throttle_and_slow_pair_faults_affect_only_their_links_and_then_end() -> None:
    throttled, slow = Struck(FaultKind.THROTTLE, amount=5_000), Struck(FaultKind.SLOW_PAIR, amount=3)
    for struck in (throttled, slow):
        struck.at(600)
    narrow = {pair for pair, link in throttled.links().items() if link.hardship and link.hardship.widths}
    assert narrow == {pair for pair in throttled.links() if 2 in pair}
    late = {pair for pair, link in slow.links().items() if link.hardship and link.hardship.slow_ns == 3_000}
    assert late == {(2, 4), (4, 2)}
    for struck in (throttled, slow):
        struck.at(750)
        worse = [link.hardship for link in struck.links().values() if link.hardship is not None]
        assert not any(hardship.widths or hardship.slow_ns for hardship in worse)


def test_connection_reset_is_reported_to_the_senders(monkeypatch: pytest.MonkeyPatch) -> None:
    heard: list[int] = []

    def later(node: SimNode, _delay_ns: int, _question: object) -> None:
        heard.append(node.id)

    monkeypatch.setattr(SimNode, "later", later)
    Struck(FaultKind.CONNECTION_RESET).at(501)
    assert sorted(heard) == [1, 2, 2, 2, 2, 3, 4, 5]


@pytest.mark.slow
def test_seeds_draw_every_network_fault_and_setting() -> None:
    cases = [expand(seed, SHORT) for seed in range(300)]
    assert set(OF_NETWORKS) <= {fault.kind for case in cases for fault in case.plan}
    assert any(case.network.bytes_per_s for case in cases)
    assert any(case.network.wire_bytes for case in cases)
    for case in cases:
        assert list(case.plan) == sorted(case.plan, key=lambda fault: fault.at_ns)
