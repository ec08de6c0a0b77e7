"""Tells what clients do beside holding leases: they connect, open sessions, write, repeat commands
and read.

A read is stale if it lacks a change of its job or key that was committed before the read began.
Its age is the time since the first such change.
"""

from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Container
from operator import itemgetter
from typing import Final

from quorker_core.jobs.commands import catalogue as c
from quorker_sim.cluster.stories.facts import facts_of
from quorker_sim.cluster.stories.holders import Answered, Changes, Ledger
from quorker_sim.cluster.stories.narration.jobs import JobBoard, Say
from quorker_sim.stories.calls import made
from quorker_sim.stories.events import StoryEvent
from quorker_sim.stories.names import process_lane
from quorker_sim.stories.story import Story
from quorker_sim.stories.words import shortened
from quorker_sim.world.phrases import format_duration
from quorker_sim.world.text import Tag, Text, client, fill, lane, tagged

MAJOR_MAX: Final = 3  # Further moves, repeats and reads are minor sentences.
REQUESTS: Final = ("attach", "request", "query")


def is_of_schedules(command: c.AddToSet | c.SetRangeInHash | c.AcquireLock) -> bool:
    """Return whether a worker sends this command to declare the schedules and tasks of its App."""
    return (command.resource if isinstance(command, c.AcquireLock) else command.key).startswith("quorker:")


class ClientNews:
    """Follows the clients of a scenario, and so neither probes nor the operator.
    `counters` are those that the scenario names.
    `first_members` has the member that each client used first."""

    def __init__(
        self, story: Story, counters: Container[str], ledger: Ledger, board: JobBoard, say: Say
    ) -> None:
        self.first_members: dict[str, str] = {}
        self.stale_ns: list[int] = []  # the age of each stale read
        self._story = story
        self._lanes = story.facts.homes
        self._ledger = ledger
        self._board = board
        self._say = say
        self._counters = counters
        self._newest: dict[str, tuple[int, str]] = {}  # each client's newest request, and its member
        self._sessions: dict[str, int] = {}  # of the running processes
        self._writes = defaultdict[str, list[tuple[int, int]]](list)  # index and time, by job or key
        self._states: dict[str, str] = {}
        self._told = Counter[str]()

    def on_crash(self, crash: StoryEvent) -> None:
        self._sessions.pop(crash.lane, None)
        if self._board.is_finished:  # The summary says what became of the calls without an answer.
            return
        for call in made(self._story.calls):
            if call.lane == crash.lane and call.returned_ns is None and call.called_ns <= crash.at_ns:
                self._board.abandon(call.jobs)

    def on_delivered(self, sent: StoryEvent, member: str) -> None:
        """Tell if a request reaches another member than the one before. A member that was frozen
        gets old requests, which do not count."""
        if sent.details.get("message") not in REQUESTS or sent.lane not in self._lanes:
            return
        number, before = self._newest.get(sent.lane, (0, member))
        if sent.number > number:
            self._newest[sent.lane] = sent.number, member
            self.first_members.setdefault(sent.lane, member)
            if member != before:
                text = fill("{} moves from {} to {}.", lane(sent.lane), lane(before), lane(member))
                self._on_move(sent, text)

    def _on_move(self, sent: StoryEvent, text: str) -> None:
        """In a deployment, a move matters only to an open call of the client, or to its leases."""
        calls = (call for call in made(self._story.calls) if call.lane == sent.lane)
        has_call = any(call.called_ns <= sent.at_ns <= (call.returned_ns or sent.at_ns) for call in calls)
        if has_call or not facts_of(self._story).is_deployment:
            self._say_first_few("move", text)
            return
        held = (lease for lease in self._ledger.leases.values() if lease.to_ns is None)
        own = [lease for lease in held if self._ledger.worker(lease.session) == sent.process.number]
        if own:
            self._say_first_few("move", text, concerns=frozenset(map(self._board.subject_of, own)))

    def on_read(self, event: StoryEvent) -> None:
        index, asked_ns = (event.number_in(name) for name in ("index", "asked_ns"))
        writes = self._writes[str(event.details["about"])]
        text = fill("{} {}", lane(event.lane), event.tagged_text)
        missed = bisect_right(writes, index, key=itemgetter(0))
        if missed < len(writes) and writes[missed][1] < asked_ns:
            self.stale_ns.append(age_ns := event.at_ns - writes[missed][1])
            self._say_first_few(
                "read", fill("{}, which has been stale for {}.", text, format_duration(age_ns))
            )
        elif str(event.details["about"]) in self._counters:
            self._say_first_few("fresh read", Text(text, "."), tone="")
        elif writes:
            self._say(Text(text, "."), is_minor=True)

    def follow(self, changes: Changes) -> None:
        written = changes.committed.entry.index, changes.committed.at_ns
        for job in changes.jobs:
            if self._states.get(job.id, "") != job.state:
                self._states[job.id] = job.state
                self._writes[job.id].append(written)
        for session, command, value, refusal, _ in changes.commands:
            if isinstance(command, c.OpenSession) and not refusal:
                self._on_session(value)
            elif isinstance(command, c.IncrementCounter) and command.delta and not refusal:
                self._writes[command.key].append(written)
                worker = client(self._ledger.worker(session))
                key = tagged(Tag.KEY, command.key)
                text = fill("{} adds {} to the counter `{}`.", worker, command.delta, key)
                self._say(text, is_minor=True, is_write=True)
        for repeat in changes.repeats:
            if what := self._format_command(repeat):
                words = "{} has sent {} again, and the store applies it only once."
                self._say_first_few("repeat", fill(words, client(self._ledger.worker(repeat.session)), what))

    def _on_session(self, session: int) -> None:
        """Tell if a process opens a session after the store has ended its last one."""
        process = process_lane(self._ledger.holder(session))
        worker = self._ledger.worker(session)
        before = self._sessions.get(process)
        self._sessions[process] = session
        if before in self._ledger.expired and f"c{worker}" in self._lanes:
            self._say(fill("{} learns that its session has ended, and opens a new one.", client(worker)))

    def _format_command(self, answered: Answered) -> str:
        """Name a command that would do harm if it were applied twice, or return ""."""
        match command := answered.command:
            case c.EnqueueJobs():
                ids = answered.value[0] if isinstance(command, c.EnqueueUnique) else answered.value
                names = [
                    tagged(Tag.VALUE, self._board.by_id[each].name)
                    for each in ids
                    if each in self._board.by_id
                ]
                return fill("the enqueue of job {}", shortened(names)) if names else ""
            case c.IncrementCounter():
                return "its increment"
            case c.AddToSet() | c.SetRangeInHash() | c.AcquireLock() if is_of_schedules(command):
                return ""
            case c.StorageCall() | c.Transaction() | c.EnqueueBatch() | c.AcquireLock():
                return fill("its `{}` command", tagged(Tag.VALUE, type(command).__name__))
            case _:
                return ""

    def _say_first_few(
        self, sort: str, text: str, tone: str = "warn", concerns: frozenset[str] = frozenset()
    ) -> None:
        self._told[sort] += 1
        self._say(text, tone, is_minor=self._told[sort] > MAJOR_MAX, concerns=concerns)
