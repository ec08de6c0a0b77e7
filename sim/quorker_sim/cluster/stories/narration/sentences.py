"""Follows the story of a run. It writes the events that matter as plain sentences, and keeps track
of the messages in flight."""

import math
from collections.abc import Container, Sequence
from functools import cached_property
from itertools import takewhile
from typing import Final, NamedTuple, Unpack

from quorker_core.raft.messages import VoteResponse
from quorker_sim.cases.case import Case
from quorker_sim.cases.faults import FaultKind
from quorker_sim.cluster.cases.broken_guarantees import guarantee_of
from quorker_sim.cluster.cases.oracle_names import LOSSES, ORACLES
from quorker_sim.cluster.stories.accounts import Accounts
from quorker_sim.cluster.stories.facts import facts_of
from quorker_sim.cluster.stories.holders import Ledger
from quorker_sim.cluster.stories.narration.clients import ClientNews
from quorker_sim.cluster.stories.narration.jobs import JobBoard, SentenceFields
from quorker_sim.cluster.stories.narration.naming import (
    as_in_sentence,
    capitalized,
    client_name,
    format_entry_range,
    with_process_names,
)
from quorker_sim.cluster.stories.narration.subject_summary import summary_of
from quorker_sim.stories.events import EventKind, StoryEvent, Trait
from quorker_sim.stories.explain import PROBE
from quorker_sim.stories.foreign_text import recognized
from quorker_sim.stories.spans import concerns_members
from quorker_sim.stories.story import Story
from quorker_sim.world.phrases import counted, listed
from quorker_sim.world.process_ids import ProcessId, client_id, member_id
from quorker_sim.world.text import Tag, Text, entry, fill, lane, member, rewritten, without
from quorker_sim.world.units import MS
from quorker_sim.world.violation import Reference, Violation

ROLES: Final = {
    "pre-candidate": ("{} hears no leader, and asks who would vote for it.", ""),
    "candidate": ("{} asks for votes in term {}.", ""),
    "leader": ("{} wins the election, and leads term {}.", "lead"),
}
VOTES: Final = {
    (True, False): "{} votes for {}.",
    (False, False): "{} refuses to vote for {}.",
    (False, True): "{} would not vote for {}.",
}
"""Tells a vote, by whether it is granted and whether it is a pre-vote."""
STEPS_DOWN: Final = {
    "leader gave way with a stalled disk": "its disk is stalled",
    "leader left the configuration": "it is no longer a voter",
}
"""Says why a leader steps down, by the situation that the run marks at that moment."""
KILLS: Final = ("crash", "silent-crash", "client-crash", "power-cut")
CRASHES: Final = (*KILLS, "trap", "lose-suffix", "spoil-snapshot", "wipe")
"""The words of these faults tell that their process dies."""
PROCESS_ENDS: Final = {
    "finished": "The worker process of {name} finishes it, but its report must wait for the frozen worker.",
    "failed": "{name} fails in its worker process, but its report must wait for the frozen worker.",
    "lease": "The watchdog of the frozen worker kills the worker process of {name}, before its lease can end.",
    "timeout": "The watchdog of the frozen worker kills the worker process of {name} at its timeout.",
}
UNTOLD: Final = Trait.LOGGED | Trait.ENTRY | Trait.DAMAGE  # among the notes of a member
RESPONSES: Final = ("AppendResponse", "HeartbeatResponse")


class Sentence(NamedTuple):
    """Describes one event to the reader. Its `tone` is "", "action", "lead", "ok", "warn" or "bad".
    A summary leaves out the minor sentences first. `Narration.written` makes its final text."""

    at_ns: int
    text: str
    tone: str
    is_minor: bool = False
    event: int = 0  # the number of the event at which it is told, if there is one
    subject: str = ""  # such as "job A" or "lock resource 0", if it is a step of their leases
    about: frozenset[Reference] = frozenset()
    concerns: frozenset[str] = frozenset()  # If it has subjects, it is told only with one of them.
    is_write: bool = False  # Several equal writes may commit at one instant.
    omitted_before: int = 0  # how many earlier steps of other jobs and locks a summary leaves out


class Narration:
    """Describes the events of one run of either engine in sentences. `own_instants` has the times
    of the visitor's actions, which the playground describes itself."""

    def __init__(self, case: Case, story: Story, own_instants: Container[int] = ()) -> None:
        self.sentences: list[Sentence] = []
        self.in_flight: dict[int, StoryEvent] = {}  # messages between members, by their event number
        self.subject = summary_of(case)
        self.facts = facts_of(story)
        self.facts.homes = {client_id(number): home for number, home in enumerate(self.subject.homes, 1)}
        self.ledger = Ledger(self.facts)
        self.board = JobBoard(self.facts, self.ledger, self._say)
        self.clients = ClientNews(story, {*self.subject.counters}, self.ledger, self.board, self._say)
        self.has_jobs = case.subject.clients > 0
        self.election_ms = self.subject.election_ms
        self._case = case
        self._story = story
        self._own_instants = own_instants
        self._events = self._deliveries = self._at_ns = self._number = 0
        self._roles: dict[str, str] = {}
        self._terms: dict[str, object] = {}  # in which each member took its role
        self._committed_at: dict[int, int] = {}  # how many entries were committed when each fault began
        self._kills: dict[str, StoryEvent] = {}  # for each real process, the told event that will end it
        self._configurations: set[str] = set()
        self._ended: set[str] = set()  # the lanes in which a process has ended
        self._restarted: list[str] = []  # the members that the last sentence says have started

    @property
    def progress(self) -> int:
        """Return a number that grows with each sentence and each delivered message."""
        return len(self.sentences) + self._deliveries

    @cached_property
    def accounts(self) -> Accounts:
        """Return the accounts of the jobs, once the whole run was followed."""
        return Accounts(self._story, self.ledger)

    def written(self, text: str) -> str:
        """Return a text in the story's names, as the beginning of a sentence."""
        return capitalized(self.in_story_names(text))

    def in_story_names(self, text: str) -> str:
        return with_process_names(rewritten(as_in_sentence(text), self._name_for), self._client_name)

    def lines(self) -> list[str]:
        return [self.written(each.text) for each in self.sentences]

    def _name_for(self, part: Text) -> str | None:
        return self.board.names.name_for(part)

    def _client_name(self, name: str) -> str:
        if name == "c0":  # See `Ledger.worker`.
            return "an unknown client"
        # The workers that the recovery starts may take jobs of the scenario.
        is_extra = PROBE.fullmatch(name) and not self.board.tells_all
        return "an extra worker" if is_extra else client_name(self.subject, name)

    def tell(self, text: str, tone: str = "") -> None:
        self.sentences.append(Sentence(self._story.now(), text, tone))

    def _say(self, text: str, tone: str = "", **fields: Unpack[SentenceFields]) -> None:
        if not 0 < self._number <= self._story.start_events:
            self.sentences.append(Sentence(self._at_ns, text, tone, event=self._number, **fields))
        self._restarted = []

    def follow(self, last: int | None = None) -> None:
        """Read the entries and events that are new since the last call, up to event `last`."""
        events = self._story.events[self._events : last]
        self._events = last or len(self._story.events)
        for event in events:
            self._at_ns = event.at_ns
            self._number = event.number
            if event.kind is EventKind.CRASH:
                self._roles.pop(event.lane, None)
                self._ended.add(event.lane)
                self.clients.on_crash(event)
            if event.kind is EventKind.HOLD:
                self.board.begun.add(event.number_in("token"))
            if event.kind in (EventKind.SEND, EventKind.DELIVER):
                self._follow_message(event)
            elif event.kind is EventKind.COMMIT:
                self._on_commit(event)
            elif self._is_news(event):
                self._follow_event(event)
        self._follow_log(len(facts_of(self._story).committed) - self.ledger.position)
        self.board.add_orders()
        gone_ns = self._story.now() - self._case.network.median_ns
        self.in_flight = {
            number: event
            for number, event in self.in_flight.items()
            if "lost" not in event.details or event.at_ns > gone_ns
        }

    def end_with(self, violation: Violation) -> None:
        if violation.oracle in LOSSES:
            self.tell(LOSSES[violation.oracle], "warn")
        verdict = (
            "This guarantee is broken" if guarantee_of(violation.oracle) else "This internal check fails"
        )
        promise = ORACLES.get(violation.oracle) or recognized(str(violation), violation.subjects)
        self.tell(f"{verdict}: “{self.written(promise)}.”", "bad")

    def _is_news(self, event: StoryEvent) -> bool:
        is_start = not self.subject.is_deployment and not (event.at_ns or event.kind is EventKind.FAULT)
        return not is_start and event.at_ns not in self._own_instants and not PROBE.fullmatch(event.lane)

    def _follow_log(self, count: int) -> None:
        for _ in range(count):
            self._follow_entry()

    def _follow_entry(self) -> None:
        changes = self.ledger.apply_next()
        self.board.follow(changes)
        self.clients.follow(changes)

    def _on_commit(self, event: StoryEvent) -> None:
        committed = facts_of(self._story).committed
        index = event.number_in("last")
        untold = map(committed.__getitem__, range(self.ledger.position, len(committed)))
        due = takewhile(lambda each: each.entry.index <= index and each.at_ns <= event.at_ns, untold)
        new = [each.entry for each in due]
        if older := [entry for entry in new if entry.term < new[-1].term]:
            words = "{} commits an entry of its term {}, and with it the older {}."
            self._say(
                fill(
                    words, lane(event.lane), new[-1].term, format_entry_range(older[0].index, older[-1].index)
                )
            )
        self._follow_log(len(new))

    def _follow_message(self, event: StoryEvent) -> None:
        if event.kind is EventKind.DELIVER:
            sent = event.number_in("sent")
            if self.in_flight.pop(sent, None) is not None:
                self._deliveries += 1
            self.clients.on_delivered(self._story[sent], event.lane)
        elif event.process.is_member and ProcessId(event.peer).is_member:
            self.in_flight[event.number] = event
            vote = event.body
            if isinstance(vote, VoteResponse) and (words := VOTES.get((vote.granted, vote.pre_vote))):
                self._say(fill(words, lane(event.lane), lane(event.peer)), is_minor=True)

    def _follow_event(self, event: StoryEvent) -> None:
        match event.kind:
            case EventKind.ROLE:
                self._on_role(event)
            case EventKind.FAULT | EventKind.FAULT_END | EventKind.PHASE:
                self._on_fault(event)
            case EventKind.CRASH if not any(self._is_told_crash(cause) for cause in event.causes):
                self._on_crash(event)
            case EventKind.START:
                self._on_start(event)
            case EventKind.LET_GO:
                self._on_let_go(event)
            case EventKind.READ if "about" in event.details:
                self.clients.on_read(event)
            case _:
                if words := self._words_of_member(event):
                    self._say(Text(words, "."), "warn", is_minor=Trait.DEATH_IN_RECOVERY in event.traits)

    def _words_of_member(self, event: StoryEvent) -> str:
        """Return what a member does about its log, its disk or the configuration, or ""."""
        who = member(event.process.number)
        text = event.tagged_text
        match event.kind:
            case EventKind.PERSIST if event.details.get("cut") and Trait.SNAPSHOT not in event.traits:
                words = "{} drops its log from {} on, which was never committed"
                return fill(words, who, entry(event.number_in("cut")))
            case EventKind.SNAPSHOT if Trait.SNAPSHOT in event.traits:
                return fill("{} lacks entries that the leader no longer has, so it installs a snapshot", who)
            case EventKind.DISK_FAILED:
                return fill("the disk of {} reports an error, so its process must end", who)
            case EventKind.CONFIG if self._roles.get(who) == "leader" and text not in self._configurations:
                self._configurations.add(text)
                return fill("the cluster now {}", without(text, Tag.SINCE))
            case EventKind.OPERATION if "news" in event.details and self.subject.has_timing:
                return event.text_in("news")
            case EventKind.OPERATION if Trait.MEMBERSHIP in event.traits:
                return fill("{} {}", who, text)
            case EventKind.NOTE if event.process.is_member and not event.traits & UNTOLD:
                return fill("{} {}", who, text)
            case _:
                return ""

    def _on_fault(self, event: StoryEvent) -> None:
        if "missed" in event.details:
            word = event.details.get("word", event.details["fault"])
            self._say(f"The planned fault `{word}` has no effect.", "warn")
        elif event.kind is EventKind.FAULT:
            self._committed_at[event.number] = self.ledger.position
            if self.subject.has_production_code and (
                event.details["fault"] in KILLS or event.details.get("word") in ("lost-disk", "damaged-disk")
            ):
                self._kills.update(dict.fromkeys(map(str, event.values(Tag.LANE) or self._roles), event))
            self._say(Text(event.words, "."), "action")
        elif event.kind is EventKind.FAULT_END and self._start_of(event).details.get("ends"):
            began = self._start_of(event)
            count = self.ledger.position - self._committed_at.get(began.number, self.ledger.position)
            is_long = event.at_ns - began.at_ns >= self.election_ms * MS
            meanwhile = fill(" Meanwhile, the cluster committed {}.", counted(count, "entry", "entries"))
            is_counted = is_long and (concerns_members(began) or not self.facts.is_deployment)
            self._say(
                fill("{}.{}", began.text_in("ends"), meanwhile if is_counted else ""),
                "action",
                is_minor=not is_long,
            )
        elif event.kind is EventKind.PHASE:
            self._say(Text(event.tagged_text, "."), "action")

    def _start_of(self, end: StoryEvent) -> StoryEvent:
        return self._story[end.number_in("began")]

    def _is_told_crash(self, number: int) -> bool:
        """Return whether an event is a fault whose sentence has told of the crash."""
        event = self._story[number]
        if event.kind is EventKind.CRASH:  # A power cut strikes one member after the other.
            return any(map(self._is_told_crash, event.causes))
        if event.at_ns != self._at_ns:
            return False
        if event.kind is EventKind.FAULT_END:  # The old copy of a disk comes back at the end.
            return self._start_of(event).details["fault"] == FaultKind.ROLL_BACK
        is_death = event.kind is EventKind.DISK_FAILED or Trait.DEATH in event.traits
        return is_death or event.details.get("fault") in CRASHES

    def _on_crash(self, event: StoryEvent) -> None:
        """Tell of a crash, unless its fault has just done so."""
        fault = self._kills.pop(event.lane, None)
        if Trait.EXIT | Trait.DEATH in event.traits:
            self._say(fill("{} {}.", lane(event.lane), event.words), "warn")
        elif fault is None:
            self._say(
                fill("{} stops." if Trait.EXIT in event.traits else "{} crashes.", lane(event.lane)), "warn"
            )
        elif fault.at_ns < event.at_ns:
            what = (
                "power cut"
                if fault.details["fault"] == "power-cut"
                else fill("crash of {}", lane(event.lane))
            )
            self._say(fill("the {} takes effect now, after waiting for a disk write.", what), "warn")
            self._kills = {lane: event if each is fault else each for lane, each in self._kills.items()}

    def _on_start(self, event: StoryEvent) -> None:
        """Tell of a restart. Members that start together share one sentence."""
        self._kills.pop(event.lane, None)  # Its fault has found the process dead.
        if event.lane not in self._ended:
            self._say(fill("{} starts.", lane(event.lane)))
            return
        together = self._restarted if self.sentences and self.sentences[-1].at_ns == event.at_ns else []
        if not event.process.is_member:
            if not together:  # A member's own worker starts with it.
                self._say(fill("{} starts again.", lane(event.lane)))
            return
        if together:
            self.sentences.pop()
        lanes = [*together, event.lane]
        self._say(fill("{} {} again.", listed([*map(lane, lanes)]), "start" if together else "starts"))
        self._restarted = lanes

    def _on_let_go(self, event: StoryEvent) -> None:
        """Add a sentence if a worker lets go of a job or a lock whose lease may be over."""
        facts = facts_of(self._story)
        lease = self.ledger.leases.get(event.number_in("token"))
        if lease is not None and lease.token in facts.process_ends:
            self.board.tell(lease, PROCESS_ENDS[facts.process_ends[lease.token]], "warn")
            return
        if lease is None or lease.token not in facts.given_up:
            return
        if lease.kind == "lock":
            words = "{worker} stops using the lock on {name}, because its lease may be over."
        elif event.at_ns >= facts.work_ends_ns.get(lease.token, math.inf):
            words = "{worker} finishes the work of {name}, although its lease may be over."
        else:
            words = "{worker} stops {name}, because its lease may be over."
        self.board.tell(lease, words, "warn")

    def _on_role(self, event: StoryEvent) -> None:
        role = str(event.details["role"])
        term = event.details["term"]
        who = lane(event.lane)
        before = self._roles.get(event.lane)
        self._roles[event.lane] = role
        if before == "leader" != role:
            self._say(fill("{} steps down as the leader{}.", who, self._why_it_steps_down(event)), "warn")
        is_new_term = term != self._terms.get(event.lane)
        self._terms[event.lane] = term
        if role in ROLES and (role != before or (role == "candidate" and is_new_term)):
            text, tone = ROLES[role]
            self._say(fill(text, who, term), tone, is_minor=not tone)

    def _why_it_steps_down(self, event: StoryEvent) -> str:
        for mark in self._story.marks:
            if mark.at_ns == event.at_ns and mark.text in STEPS_DOWN:
                return f", because {STEPS_DOWN[mark.text]}"
        earlier = self._story.events[: event.number]
        since_ns = event.at_ns - self.election_ms * MS
        recent = takewhile(lambda each: each.at_ns >= since_ns, reversed(earlier))
        arrivals = (each for each in recent if (each.lane, each.kind) == (event.lane, EventKind.DELIVER))
        heard = {each.peer for each in arrivals if each.details.get("message") in RESPONSES}
        term = next((each for each in reversed(earlier) if each.kind is EventKind.TERM), event)
        is_newer = (term.lane, term.at_ns) == (event.lane, event.at_ns) and term is not event
        if is_newer:
            return fill(", because it hears of term {}", event.details["term"])
        voters = self._voters_known_to(event.lane, earlier)
        return ", because it hears no majority" if len(heard & voters) < len(voters) // 2 else ""

    def _voters_known_to(self, member: str, earlier: Sequence[StoryEvent]) -> set[str]:
        for event in reversed(earlier):
            if event.lane == member and isinstance(voters := event.details.get("voters"), list):
                return {*voters}
        return {member_id(node) for node in range(1, self.subject.voters + 1)}
