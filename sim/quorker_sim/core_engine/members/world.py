"""Holds what the members of a run share, beside the world of all nodes."""

from collections.abc import Callable

from quorker_core.raft.messages import NodeId
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.message_keys import kind_of
from quorker_sim.cluster.cases.subjects import OnCore
from quorker_sim.cluster.stories.words import format_message, message_details
from quorker_sim.core_engine.network.wire import Wire, size_of
from quorker_sim.oracles.election_situations import Elections
from quorker_sim.oracles.raft_checks import Oracles
from quorker_sim.sans_io.recording import MessageWords
from quorker_sim.sans_io.world import World
from quorker_sim.stories.trace import Trace
from quorker_sim.world.kernel import Callback


class SimWorld(World[OnCore]):
    """Adds Raft's oracles and the encoding of its messages."""

    def __init__(
        self, case: Case[OnCore], trace: Trace, deliver: Callable[[Callback], None], oracles: Oracles
    ) -> None:
        super().__init__(case, trace, deliver, MessageWords(format_message, message_details))
        self.oracles = oracles
        self.elections = Elections(oracles.leaders, self.note)
        self.running = set[NodeId]()  # the members that are not down
        self.on_ended: list[Callable[[NodeId], None]] = []
        oracles.note = self.note
        self.network.size_of = size_of
        self.network.codec_of = Wire
        self.network.on_duplicated = lambda name: self.note(f"duplicate of {kind_of(name)}")

    def note_installed(self) -> None:
        """Record that a member installed its leader's snapshot."""
        self.note("snapshot installed")
        if self.network.is_cut:
            self.note("snapshot installed during a partition")
