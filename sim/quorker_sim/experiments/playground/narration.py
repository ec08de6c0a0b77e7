"""Follows the story of a run. It writes the events that matter as plain sentences, and keeps track
of the messages in flight."""

from __future__ import annotations

from typing import Final, NamedTuple

from quorker_core.raft.messages import Entry
from quorker_sim.cases.oracle_names import ORACLES
from quorker_sim.experiments.playground.jobs import JobBoard
from quorker_sim.oracles.checks import Violation
from quorker_sim.runs.jobs_cluster import JobsCluster
from quorker_sim.runs.phases import AnyPhases
from quorker_sim.stories.story import EventKind, Story, StoryEvent
from quorker_sim.world.kernel import MS

ROLES: Final = {
    "pre-candidate": ("Member {} hears no leader, and asks who would vote for it.", ""),
    "candidate": ("Member {} asks for votes in term {}.", ""),
    "leader": ("Member {} wins the election, and leads term {}.", "lead"),
}
VOTES: Final = {
    "votes for you": "Member {} votes for member {}.",
    "does not vote for you": "Member {} refuses to vote for member {}.",
    "would not vote for you": "Member {} would not vote for member {}.",
}
PROMISES: Final = {
    "leader completeness": "a new leader has every committed entry",
    "leases last [T2]": "a lease never ends early",
    "witness [C1]": "the store accepts and refuses commands exactly as its rules say",
}
"""Maps the name of each oracle that a lesson can trigger to its guarantee in plain words, for
readers who do not know the simulator."""


class Sentence(NamedTuple):
    """Describes one event to the visitor. Its `tone` is "", "action", "lead", "ok", "warn" or
    "bad"."""

    at_ns: int
    text: str
    tone: str


class Narration:
    """Describes the events of one run in sentences. `own_instants` has the times of the visitor's
    actions, which the session describes itself."""

    def __init__(self, cluster: AnyPhases, story: Story, own_instants: list[int]) -> None:
        self.sentences: list[Sentence] = []
        self.in_flight: dict[int, StoryEvent] = {}  # messages between members, by their event number
        self.board = JobBoard(cluster.jobs.orders if isinstance(cluster, JobsCluster) else {}, self.tell)
        self.has_jobs = isinstance(cluster, JobsCluster)
        self._cluster = cluster
        self._story = story
        self._own_instants = own_instants
        self._events = self._entries = self._deliveries = 0
        self._roles: dict[str, str] = {}
        self._started_ns: dict[str, int] = {}  # when each running job started, by token

    @property
    def progress(self) -> int:
        """Return a number that grows with each sentence and each delivered message."""
        return len(self.sentences) + self._deliveries

    def tell(self, text: str, tone: str = "") -> None:
        self.sentences.append(Sentence(self._story.now(), text, tone))

    def follow(self) -> None:
        """Read the entries and events that are new since the last call."""
        committed: list[Entry] = self._cluster.world.oracles.committed[self._entries :]
        self._entries += len(committed)
        if self.has_jobs:
            self.board.follow(committed)
        events, self._events = self._story.events[self._events :], len(self._story.events)
        for event in events:
            if event.kind is EventKind.CRASH:
                self._roles.pop(event.lane, None)
            if event.kind in (EventKind.SEND, EventKind.DELIVER):
                self._follow_message(event)
            elif event.at_ns and event.at_ns not in self._own_instants:
                self._follow_event(event)
        gone_ns = self._story.now() - self._cluster.case.network.median_ns
        self.in_flight = {
            number: event
            for number, event in self.in_flight.items()
            if "lost" not in event.details or event.at_ns > gone_ns
        }

    def end_with(self, violation: Violation) -> None:
        promise = (ORACLES | PROMISES).get(violation.oracle, violation.oracle)
        self.tell(f"The check “{violation.oracle}” reports: {violation.detail}")
        self.tell(f"This guarantee is broken: “{promise[0].upper()}{promise[1:]}.”", "bad")

    def _follow_message(self, event: StoryEvent) -> None:
        if event.kind is EventKind.DELIVER:
            self._deliveries += self.in_flight.pop(int(str(event.details["sent"])), None) is not None
        elif event.lane[0] == "n" == str(event.details["to"])[0]:
            self.in_flight[event.number] = event
            answer = event.text.partition(": ")[2].partition("  ")[0]
            if answer in VOTES:
                self.tell(VOTES[answer].format(event.lane[1:], str(event.details["to"])[1:]))

    def _follow_event(self, event: StoryEvent) -> None:
        number = event.lane[1:]
        who = f"Member {number}" if event.lane[0] == "n" else f"Worker {number}"
        match event.kind:
            case EventKind.ROLE:
                self._on_role(event)
            case EventKind.FAULT:
                self.tell(f"The scenario begins {_fault_words(event)}.", "action")
            case EventKind.FAULT_END:
                self.tell(f"The scenario ends {_fault_words(self._story[event.causes[-1]])}.", "action")
            case EventKind.CRASH:
                self.tell(f"{who} crashes.", "warn")
            case EventKind.START:
                self.tell(f"{who} starts again.")
            case EventKind.HOLD:
                self._started_ns[str(event.details["token"])] = event.at_ns
            case EventKind.LET_GO:
                self._on_let_go(event)
            case EventKind.NOTE if event.text.startswith("loses its session"):
                self.tell(f"{who} learns that its session has ended, and opens a new one.")
            case _:
                pass

    def _on_let_go(self, event: StoryEvent) -> None:
        """Add a sentence if a worker stops a job before the job is done. This can be detected only
        if all jobs take equally long."""
        knobs, row = self._cluster.case.jobs, self.board.by_id.get(str(event.details["what"]))
        worked_ns = event.at_ns - self._started_ns.pop(str(event.details["token"]), 0)
        is_early = knobs is not None and knobs.reliable and worked_ns < knobs.work_ms * MS
        if is_early and row is not None and not self._story.is_down(event.lane):
            self.tell(f"Worker {event.lane[1:]} stops job {row.name}, because its lease may be over.", "warn")

    def _on_role(self, event: StoryEvent) -> None:
        role, term, number = str(event.details["role"]), event.details["term"], event.lane[1:]
        before, self._roles[event.lane] = self._roles.get(event.lane), role
        if before == "leader" != role:
            self.tell(f"Member {number} steps down as the leader.", "warn")
        if role in ROLES and (role != before or role == "candidate"):
            text, tone = ROLES[role]
            self.tell(text.format(number, term), tone)


def _fault_words(fault: StoryEvent) -> str:
    node = fault.details.get("node")
    return f"the fault “{fault.details['fault']}”" + (f" on member {node}" if node else "")
