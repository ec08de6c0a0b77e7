"""An adversary delivers any message to bare members, at any time and any number of times.

Unlike in the simulated world, no message is ever gone, and Hypothesis chooses the order and when
writes finish. `pair` checks the invariants of each member at every effect, this file those of all
members together.
"""

import pytest
from hypothesis import Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    Bundle,
    RuleBasedStateMachine,
    initialize,
    invariant,
    multiple,
    rule,
    run_state_machine_as_test,
)

from quorker_core.raft import quorum
from quorker_core.raft.confchange import ChangeKind, ChangeStep, ConfigChange
from quorker_core.raft.effects import ReadReady, Role, RoleChanged
from quorker_core.raft.log import RaftLog
from quorker_core.raft.messages import Message, NodeId
from quorker_core.raft.state import RaftState
from tests.support.raft_members import Cluster

MEMBERS = st.integers(1, 3)
GROUPS = st.sampled_from(((1, 2, 3), (1, 2), (2, 3), (1, 3)))


class Adversary(RuleBasedStateMachine):
    """Runs three members, and may deliver any message that they ever sent, at any time."""

    messages = Bundle("messages")

    @initialize(
        pre_vote=st.booleans(), check_quorum=st.booleans(), max_append_bytes=st.sampled_from((1 << 20, 0))
    )
    def found(self, pre_vote: bool, check_quorum: bool, max_append_bytes: int) -> None:
        self.cluster = Cluster(
            3, pre_vote=pre_vote, check_quorum=check_quorum, max_append_bytes=max_append_bytes
        )
        self.leaders: dict[int, NodeId] = {}
        self.proposed = self.asked = 0
        self.floors: dict[int, int] = {}  # for each read, the commit index when it was requested
        self.offered: dict[int, Message] = {}  # waiting messages that are already in Hypothesis's bundle

    # ------------------------------------------------------------------ what the adversary may do

    @rule(target=messages, node=MEMBERS)
    def campaign(self, node: NodeId) -> object:
        self.cluster[node].campaign()
        return self._said(node)

    @rule(target=messages, node=MEMBERS, units=st.integers(1, 12))
    def pass_time(self, node: NodeId, units: int) -> object:
        raft = self.cluster[node]
        raft.tick(raft.now + units)
        return self._said(node)

    @rule(target=messages, node=MEMBERS)
    def propose(self, node: NodeId) -> object:
        self.proposed += 1
        self.cluster[node].propose([b"%d" % self.proposed], self.proposed)
        return self._said(node)

    @rule(target=messages, node=MEMBERS, to=MEMBERS)
    def transfer(self, node: NodeId, to: NodeId) -> object:
        self.cluster[node].transfer(to)
        return self._said(node)

    @rule(target=messages, node=MEMBERS)
    def read(self, node: NodeId) -> object:
        """Request a read, which must see everything committed so far, whenever it is answered."""
        self._ask(node)
        return self._said(node)

    def _ask(self, node: NodeId) -> None:
        self.asked += 1
        self.floors[self.asked] = max(self.cluster.committed, default=1)
        self.cluster[node].read(self.asked)

    @rule(target=messages, node=MEMBERS, kind=st.sampled_from((ChangeKind.ADD_LEARNER, ChangeKind.ADD_VOTER)))
    def change(self, node: NodeId, kind: ChangeKind) -> object:
        """The third member loses its vote, or gets it back."""
        self.cluster[node].propose_config(ConfigChange((ChangeStep(kind, 3),)), 0)
        return self._said(node)

    @rule(target=messages, node=MEMBERS, count=st.sampled_from((1, 2, 99)))
    def finish_writes(self, node: NodeId, count: int) -> object:
        self.cluster.sync(node, count)
        return self._said(node)

    @rule(target=messages, message=messages)
    def deliver(self, message: Message) -> object:
        """Deliver a message, and keep it, so that it can arrive again, even after a restart."""
        self.cluster[message.to].step(message)
        return self._said(message.to)

    @rule(target=messages, node=MEMBERS)
    def crash(self, node: NodeId) -> object:
        self.cluster.members[node].restart()
        return self._said(node)

    @rule(node=MEMBERS, keep=st.integers(0, 2))
    def compact(self, node: NodeId, keep: int) -> None:
        self.cluster.members[node].compact(keep)

    @rule(target=messages, among=GROUPS)
    def settle(self, among: tuple[NodeId, ...]) -> object:
        """Deliver all messages between these members in order, so that something is committed."""
        self.cluster.settle(among)
        return self._said(*among)

    @rule(target=messages, node=MEMBERS, reads=st.booleans())
    def overthrow(self, node: NodeId, reads: bool) -> object:
        """Let the other members elect a new leader and go on, while this one receives no
        messages. Then it may be asked for a read."""
        others = [other for other in (1, 2, 3) if other != node]
        for other in others:
            self.cluster[other].forget_leader()
        self.cluster[others[0]].campaign()
        self.cluster.settle(others)
        self.cluster[others[0]].propose([b"by the new"], 0)
        self.cluster.settle(others)
        if reads:
            self._ask(node)
        return self._said(*others, node)

    @rule(target=messages, among=GROUPS, rounds=st.integers(1, 4))
    def talk(self, among: tuple[NodeId, ...], rounds: int) -> object:
        """Like `settle`, but only for a few rounds, and no disk write finishes."""
        for _ in range(rounds):
            for node in among:
                self.cluster.perform(node)
            self.cluster.deliver(lambda message: message.to not in among)
        return self._said(*among)

    def _said(self, *nodes: NodeId) -> object:
        """Perform the effects. New messages join the bundle."""
        queue, before = self.cluster.queue, self.offered
        for node in nodes:
            self.cluster.perform(node)
            self._watch(node)
        new = [message for message in queue if id(message) not in before]
        self.offered = {id(message): message for message in queue}
        return multiple(*new)

    # ------------------------------------------------------------------ what must hold

    def _watch(self, node: NodeId) -> None:
        """One leader per term (§5.2) with all committed entries (§5.4); no stale reads (§6.4)."""
        for effect in self.cluster.members[node].log:
            if isinstance(effect, ReadReady):
                floor = self.floors[effect.context]
                assert effect.index >= floor, f"{node} reads at {effect.index}, {floor} was committed before"
            if isinstance(effect, RoleChanged) and effect.role is Role.LEADER:
                first = self.leaders.setdefault(effect.term, node)
                assert first == node, f"{first} and {node} both lead term {effect.term}"

    @invariant()
    def committed_entries_are_on_a_majority_of_disks(self) -> None:
        if not hasattr(self, "cluster"):
            return
        for index, entry in self.cluster.committed.items():
            disks = [member.disk for member in self.cluster.members.values()]
            holders = sum(
                index <= disk.snapshot.index or any(kept == entry for kept in disk.entries) for disk in disks
            )
            assert holders >= 2, f"{entry} was applied, and only {holders} disks hold it"


TestAdversary = pytest.mark.slow(Adversary.TestCase)
TestAdversary.settings = settings(stateful_step_count=60)


def count_too_few(voters: tuple[int, ...], acked: dict[int, int]) -> int:
    return max((acked.get(voter, 0) for voter in voters), default=quorum.UNBOUNDED)


def approve(*_: object) -> bool:
    return True


PLANTED: dict[str, tuple[object, str, object]] = {
    "acknowledged before it is durable": (RaftState, "hold", RaftState.send),
    "committed by too few": (quorum, "committed_index", count_too_few),
    "votes for any log": (RaftLog, "is_up_to_date", approve),
    "reads without a round": (RaftState, "decides_alone", property(approve)),
}


@pytest.mark.slow
@pytest.mark.parametrize("bug", PLANTED)
def test_hypothesis_state_machine_finds_planted_raft_bugs(bug: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(*PLANTED[bug])
    only_find = settings(
        max_examples=200,
        stateful_step_count=60,
        deadline=None,
        derandomize=True,
        database=None,
        phases=(Phase.generate,),
    )
    with pytest.raises(AssertionError):
        run_state_machine_as_test(Adversary, settings=only_find)
