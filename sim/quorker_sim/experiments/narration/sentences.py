"""Follows the story of a run. It writes the events that matter as plain sentences, and keeps track
of the messages in flight."""

from __future__ import annotations

import re
from collections.abc import Container, Sequence
from itertools import takewhile
from typing import Final, NamedTuple

from quorker_core.raft.messages import Entry
from quorker_sim.cases.case import Case
from quorker_sim.cases.oracle_names import LOSSES, ORACLES
from quorker_sim.experiments.narration.jobs import JobBoard
from quorker_sim.oracles.checks import FIRST, Violation
from quorker_sim.runs.jobs_cluster import JobsCluster
from quorker_sim.runs.phases import AnyPhases
from quorker_sim.stories.explain import PROBE
from quorker_sim.stories.story import EventKind, Story, StoryEvent
from quorker_sim.world.kernel import MS
from quorker_sim.world.phrases import counted, listed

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
STEPS_DOWN: Final = {
    "leader gave way with a stalled disk": "its disk is stalled",
    "leader left the configuration": "it is no longer a voter",
}
"""Says why a leader steps down, by the situation that the run marks at that moment."""
_ANSWER: Final = re.compile(r"<- n\d+ (?:Append|Heartbeat)Response")
_MEMBERS: Final = re.compile(r"\bn\d+(?:(?:,| and) n\d+)*\b")


class Sentence(NamedTuple):
    """Describes one event to the reader. Its `tone` is "", "action", "lead", "ok", "warn" or "bad".
    A summary leaves out the minor sentences first."""

    at_ns: int
    text: str
    tone: str
    is_minor: bool = False
    event: int = 0  # the number of the event at which it is told, if there is one


def sentence_of(words: str) -> str:
    """Return words about lanes, such as "n1 is frozen", as a sentence about members and workers."""

    def members(found: re.Match[str]) -> str:
        return f"member{'s' * (' ' in found[0])} {re.sub(r'n(?=[0-9])', '', found[0])}"

    text = re.sub(r"\bc(\d+)\b", r"worker \1", _MEMBERS.sub(members, words))
    return f"{text[0].upper()}{text[1:]}."


class Narration:
    """Describes the events of one run in sentences. Without a `cluster`, as on the real stack, it
    tells nothing about jobs. `own_instants` has the times of the visitor's actions, which the
    playground describes itself."""

    def __init__(
        self, case: Case, story: Story, cluster: AnyPhases | None, own_instants: Container[int] = ()
    ) -> None:
        self.sentences: list[Sentence] = []
        self.in_flight: dict[int, StoryEvent] = {}  # messages between members, by their event number
        orders = cluster.jobs.orders if isinstance(cluster, JobsCluster) else {}
        self.board = JobBoard(orders, self._say, story.facts.probe_jobs)
        self.has_jobs = isinstance(cluster, JobsCluster)
        self._case, self._story, self._own_instants = case, story, own_instants
        self._committed: Sequence[Entry] = () if cluster is None else cluster.world.oracles.committed
        self._events = self._deliveries = self._at_ns = self._number = 0
        self._index = FIRST  # the last committed entry that was told
        self._roles: dict[str, str] = {}
        self._index_at: dict[int, int] = {}  # the value of `_index` when each fault began
        self._configurations: set[str] = set()
        self._restarted: list[str] = []  # the members that the last sentence says have started

    @property
    def progress(self) -> int:
        """Return a number that grows with each sentence and each delivered message."""
        return len(self.sentences) + self._deliveries

    def tell(self, text: str, tone: str = "") -> None:
        self.sentences.append(Sentence(self._story.now(), text, tone))

    def _say(self, text: str, tone: str = "", *, is_minor: bool = False) -> None:
        self.sentences.append(Sentence(self._at_ns, text, tone, is_minor, self._number))
        self._restarted = []

    def follow(self, last: int | None = None) -> None:
        """Read the entries and events that are new since the last call, up to event `last`."""
        events, self._events = self._story.events[self._events : last], last or len(self._story.events)
        for event in events:
            self._at_ns, self._number = event.at_ns, event.number
            if event.kind is EventKind.CRASH:
                self._roles.pop(event.lane, None)
            if event.kind in (EventKind.SEND, EventKind.DELIVER):
                self._follow_message(event)
            elif event.kind is EventKind.COMMIT:
                self._on_commit(event)
            elif event.at_ns and event.at_ns not in self._own_instants and not PROBE.fullmatch(event.lane):
                self._follow_event(event)
        self._follow_log(FIRST + len(self._committed))
        gone_ns = self._story.now() - self._case.network.median_ns
        self.in_flight = {
            number: event
            for number, event in self.in_flight.items()
            if "lost" not in event.details or event.at_ns > gone_ns
        }

    def end_with(self, violation: Violation) -> None:
        if violation.oracle in LOSSES:
            self.tell(LOSSES[violation.oracle], "warn")
        self.tell(
            f"This guarantee is broken: “{sentence_of(ORACLES.get(violation.oracle, str(violation)))}”", "bad"
        )

    def _follow_log(self, index: int) -> None:
        if self.has_jobs:
            self.board.follow([*self._committed[self._index - FIRST : index - FIRST]])
        self._index = max(self._index, index)

    def _on_commit(self, event: StoryEvent) -> None:
        index = int(str(event.details["last"]))
        new = self._committed[self._index - FIRST : index - FIRST]
        if older := [entry for entry in new if entry.term < new[-1].term]:
            own = f"Member {event.lane[1:]} commits an entry of its term {new[-1].term}"
            self._say(f"{own}, and with it the older {_entries_words(older[0].index, older[-1].index)}.")
        self._follow_log(max(index, self._index))

    def _follow_message(self, event: StoryEvent) -> None:
        if event.kind is EventKind.DELIVER:
            self._deliveries += self.in_flight.pop(int(str(event.details["sent"])), None) is not None
        elif event.lane[0] == "n" == str(event.details["to"])[0]:
            self.in_flight[event.number] = event
            answer = event.text.partition(": ")[2].partition("  ")[0]
            if answer in VOTES:
                self._say(VOTES[answer].format(event.lane[1:], str(event.details["to"])[1:]), is_minor=True)

    def _follow_event(self, event: StoryEvent) -> None:
        match event.kind:
            case EventKind.ROLE:
                self._on_role(event)
            case EventKind.FAULT | EventKind.FAULT_END | EventKind.PHASE:
                self._on_fault(event)
            case EventKind.CRASH if not any(self._is_told_crash(cause) for cause in event.causes):
                verb = "stops" if event.text.startswith(("stops", "ends")) else "crashes"
                self._say(sentence_of(f"{event.lane} {verb}"), "warn")
            case EventKind.START:
                self._on_start(event)
            case EventKind.HOLD:
                self._on_hold(event)
            case EventKind.LET_GO:
                self._on_let_go(event)
            case EventKind.NOTE if event.text.startswith("loses its session"):
                self._say(f"Worker {event.lane[1:]} learns that its session has ended, and opens a new one.")
            case _:
                if words := self._words_of_member(event):
                    self._say(sentence_of(words), "warn", is_minor="crashes again" in words)

    def _words_of_member(self, event: StoryEvent) -> str:
        """Return what a member does about its log, its disk or the configuration, or ""."""
        who, text = f"n{event.lane[1:]}", event.text
        match event.kind:
            case EventKind.PERSIST if event.details.get("cut") and "snapshot" not in text:
                return f"{who} drops its log from entry {event.details['cut']} on, which was never committed"
            case EventKind.SNAPSHOT if text.startswith("installs"):
                return f"{who} lacks entries that the leader no longer has, so it installs a snapshot"
            case EventKind.DISK_FAILED:
                return f"the disk of {who} reports an error, so its process must end"
            case EventKind.CONFIG if self._roles.get(who) == "leader" and text not in self._configurations:
                self._configurations.add(text)
                return f"the cluster now {text.partition(' since ')[0]}"
            case EventKind.OPERATION if re.match("is asked to (add|remove) ", text):
                return f"{who} {text}"
            case EventKind.NOTE if event.lane == who and not text.startswith(
                ("logs:", "commits", "has a damaged")
            ):
                return f"{who} {text}"
            case _:
                return ""

    def _on_fault(self, event: StoryEvent) -> None:
        words = event.text.partition(": ")[2]
        if "missed" in event.details:
            self._say(f"The planned fault `{event.details['fault']}` has no effect.", "warn")
        elif event.kind is EventKind.FAULT:
            self._index_at[event.number] = self._index
            self._say(sentence_of(words or event.text), "action")
        elif event.kind is EventKind.FAULT_END and self._start_of(event).details.get("ends"):
            began = self._start_of(event)
            count = self._index - self._index_at.get(began.number, self._index)
            is_long = event.at_ns - began.at_ns >= self._case.raft.election_ms * MS
            meanwhile = f" Meanwhile, the cluster committed {counted(count, 'entry', 'entries')}."
            self._say(
                sentence_of(words) + meanwhile * (is_long and bool(self._committed)),
                "action",
                is_minor=not is_long,
            )
        elif event.kind is EventKind.PHASE:
            self._say(sentence_of(event.text), "action")

    def _start_of(self, end: StoryEvent) -> StoryEvent:
        return self._story[int(str(end.details["began"]))]

    def _is_told_crash(self, number: int) -> bool:
        """Return whether an event is a fault whose sentence has told of the crash."""
        event = self._story[number]
        if event.kind is EventKind.CRASH:  # A power cut strikes one member after the other.
            return any(map(self._is_told_crash, event.causes))
        return event.at_ns == self._at_ns and bool(
            re.search("killed|crashes|lose power|fails|dies in", event.text)
        )

    def _on_start(self, event: StoryEvent) -> None:
        """Tell of a restart. Members that start together share one sentence."""
        together = self._restarted if self.sentences and self.sentences[-1].at_ns == event.at_ns else []
        if event.lane[0] != "n":
            if not together:  # A member's own worker starts with it.
                self._say(sentence_of(f"{event.lane} starts again"))
            return
        if together:
            self.sentences.pop()
        lanes = [*together, event.lane]
        self._say(sentence_of(f"{listed(lanes)} {'start' if together else 'starts'} again"))
        self._restarted = lanes

    def _on_hold(self, event: StoryEvent) -> None:
        if resource := _lock_in(event):
            token, lost = self.board.token(int(str(event.details["token"]))), self.board.lost_locks
            verb = "takes over" if resource in lost else "gets"
            text = f"Worker {event.lane[1:]} {verb} the lock on {resource} with token {token}."
            self._say(text, is_minor=resource not in lost)
            lost.discard(resource)

    def _on_let_go(self, event: StoryEvent) -> None:
        """Add a sentence if a worker gives up a job or a lock that it still wanted."""
        row, resource = self.board.by_id.get(str(event.details["what"])), _lock_in(event)
        if event.details["token"] in self._story.facts.given_up and (row or resource):
            what = f"job {row.name}" if row else f"using the lock on {resource}"
            self._say(f"Worker {event.lane[1:]} stops {what}, because its lease may be over.", "warn")

    def _on_role(self, event: StoryEvent) -> None:
        role, term, number = str(event.details["role"]), event.details["term"], event.lane[1:]
        before, self._roles[event.lane] = self._roles.get(event.lane), role
        if before == "leader" != role:
            self._say(f"Member {number} steps down as the leader{self._why_it_steps_down(event)}.", "warn")
        if role in ROLES and (role != before or role == "candidate"):
            text, tone = ROLES[role]
            self._say(text.format(number, term), tone, is_minor=not tone)

    def _why_it_steps_down(self, event: StoryEvent) -> str:
        for mark in self._story.marks:
            if mark.at_ns == event.at_ns and mark.text in STEPS_DOWN:
                return f", because {STEPS_DOWN[mark.text]}"
        earlier = self._story.events[: event.number]
        since_ns = event.at_ns - self._case.raft.election_ms * MS
        recent = takewhile(lambda each: each.at_ns >= since_ns, reversed(earlier))
        heard = {
            each.text.split()[1] for each in recent if each.lane == event.lane and _ANSWER.match(each.text)
        }
        term = next((each for each in reversed(earlier) if each.kind is EventKind.TERM), event)
        is_newer = (term.lane, term.at_ns) == (event.lane, event.at_ns) and term is not event
        if is_newer:
            return f", because it hears of term {event.details['term']}"
        return ", because it hears no majority" if len(heard) < self._case.voters // 2 else ""


def _lock_in(event: StoryEvent) -> str:
    """Return the resource of the lock that an event holds or lets go, or "" for a job."""
    return str(event.details["what"]).partition("lock ")[2]


def _entries_words(first: int, last: int) -> str:
    return f"entry {first}" if first == last else f"entries {first} to {last}"
