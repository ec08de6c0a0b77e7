"""Tells the steps of the job store that only the story of a failure needs: each command with its
answer, each session, and until when each lease lasts."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from typing import Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.raft.messages import Entry
from quorker_core.session_terms import LEASE_SHARE
from quorker_sim.cases.case import Case
from quorker_sim.stories.ledger import Answered, Changes, Ending, commands_in
from quorker_sim.stories.narration.sentences import Narration, Sentence
from quorker_sim.stories.story import EventKind, Story, StoryEvent
from quorker_sim.stories.subjects import JOB, keys_in
from quorker_sim.stories.words import fields_words, record_words
from quorker_sim.world.kernel import MS
from quorker_sim.world.phrases import clipped, instant_words, listed, time_words
from quorker_sim.world.violation import Subject, call_of, subjects_of

_NUMBER: Final = re.compile(r"\b\d{5,}\b")


class FailureNarration(Narration):
    """Adds these steps to the usual sentences, with the ids of the trace. `calls` has the name of
    each committed command, and what it is about."""

    def __init__(self, case: Case, story: Story) -> None:
        super().__init__(case, story)
        self.board.tells_all = True
        self.calls: dict[str, tuple[str, frozenset[Subject]]] = {}
        self._ends_lt: dict[int, int] = {}  # of fetches and locks that have a time of their own
        self._sessions: set[int] = set()  # the open ones
        self._renewals: dict[int, Sentence] = {}  # the last one of each session

    def who(self, session: int) -> str:
        """Return the lane of the process that has a session."""
        if number := self.ledger.worker(session):
            return f"c{number}"
        name = self.ledger.holder(session)
        return name.replace("node-", "n") if name.startswith("node-") else "a client"

    def session_words(self, session: int) -> str:
        who = self.who(session)
        own = [each for each in self.ledger.sessions if self.who(each) == who]
        if session not in own:
            return "an unknown session"
        return f"session no. {own.index(session) + 1} of {who}" if own[1:] else f"the session of {who}"

    def things_in(self, text: str) -> frozenset[Subject]:
        """Return the jobs and tokens that a text of the trace names."""
        numbers, ledger = {*map(int, _NUMBER.findall(text))}, self.ledger
        return subjects_of(
            job=JOB.findall(text), token=(ledger.leases.keys() & numbers) | (ledger.tickets & numbers)
        )

    def last_renewals(self) -> Iterator[Sentence]:
        """Yield the last renewal of each session. It is minor if it is recent, or if the session
        was closed."""
        for session, sentence in self._renewals.items():
            is_old = (
                self._story.events[-1].at_ns - sentence.at_ns > self.ledger.sessions[session].ttl_ms * MS / 2
            )
            is_missed = session in self.ledger.expired or (is_old and session in self._sessions)
            text = sentence.text.replace(".", " for the last time." if is_missed else ".", 1)
            yield sentence._replace(text=text, is_minor=not is_missed)

    def _is_news(self, event: StoryEvent) -> bool:
        return event.kind in (EventKind.FAULT, EventKind.CRASH) or super()._is_news(event)

    def _follow_entry(self) -> None:
        first, entry = len(self.sentences), self._story.facts.committed[self.ledger.position].entry
        try:
            changes = self.ledger.apply_next()
            self._on_unanswered(entry, of_clients=False)
            self._on_changes(changes)
        except Exception:  # noqa: BLE001  # A store with a bug may raise, or give a malformed answer.
            del self.sentences[first:]
            self._on_unanswered(entry, of_clients=True)
        of_entry = subjects_of(entry=entry.index)
        self.sentences[first:] = [
            each._replace(about=each.about | of_entry) for each in self.sentences[first:]
        ]

    def _on_unanswered(self, entry: Entry, *, of_clients: bool) -> None:
        """Tell the members' own commands, which have no answer, and on request those of clients."""
        for session, seq, command in commands_in(entry) if self._story.facts.stores else ():
            if of_clients or not (session or seq):
                self._on_command(Answered(session, command, None, "", seq), "gets", is_minor=True)

    def _sender(self, session: int, seq: int) -> str:
        return self.who(session) if session or seq else "a member"

    def _occasion(self, changes: Changes) -> str:
        """Name the commands of an entry that has ended a lease or a session early."""
        commands = commands_in(changes.committed.entry)
        names = {
            f"`{type(each).__name__}` of {self._sender(session, seq)}": None
            for session, seq, each in commands
        }
        return f"while it applies {clipped(listed([*names]))}"

    def _on_changes(self, changes: Changes) -> None:
        enqueues = (each for each in changes.commands if isinstance(each.command, c.EnqueueJobs))
        calls = Counter(job for each in enqueues for job in JOB.findall(str(each.value)))
        told = subjects_of(  # The creation of a job does not tell that several calls were merged into it.
            job=(job.id for job in changes.jobs if job.id not in self.board.by_id and calls[job.id] <= 1),
            token=(each.token for each in (*changes.granted, *(lease for lease, _ in changes.reports))),
        )
        for each in changes.commands:
            is_told = (
                not each.refusal and each.value is not False and not told.isdisjoint(self._things_of(each))
            )
            self._on_command(each, "refuses" if each.refusal else "applies", is_minor=is_told)
        for each in changes.repeats:
            self._on_command(each, "recognizes a repeat of", is_minor=True)
        self._follow_sessions(changes)
        for lease in changes.lost:
            is_early = self._ends_lt.get(lease.token, 0) > self.ledger.store.lt
            is_reported = any(getattr(each.command, "token", 0) == lease.token for each in changes.commands)
            if (lease.ending is None and not is_reported) or (
                lease.ending is Ending.NOT_RENEWED and is_early
            ):
                lease.ending, what = None, "the lock on" if lease.kind == "lock" else "job"
                words = f"The store takes {what} {{name}} from worker {{worker}} before its lease is over"
                self.board.tell(lease, f"{words}, {self._occasion(changes)}.")
        first = len(self.sentences)
        self.board.follow(changes)
        self.clients.follow(changes)
        self._add_ends(first)

    def _things_of(self, answered: Answered) -> frozenset[Subject]:
        command = answered.command
        tokens = (
            [command.base + each for each in command.tokens] if isinstance(command, c.CompleteJobs) else []
        )
        named = subjects_of(
            job=getattr(command, "job_id", ""), lock=getattr(command, "resource", ""), token=tokens
        )
        return named | subjects_of(key=keys_in(command)) | self.things_in(f"{command} {answered.value}")

    def _on_command(self, answered: Answered, verb: str, *, is_minor: bool) -> None:
        """Tell a command. It is minor if another sentence tells what it has done."""
        session, command, value, refusal, seq = answered
        name, call, things = type(command).__name__, call_of(session, seq), self._things_of(answered)
        self.calls.setdefault(call, (name, things))
        whose = self._sender(session, seq)
        if isinstance(command, c.OpenSession) and value:
            lease = time_words(command.ttl_ms * MS)
            text = f"{self.who(value)} opens a session, which ends {lease} after its last renewal."
            self._say(text, is_minor=True, about=subjects_of(session=value, call=call))
            return
        given = "" if isinstance(command, c.CompleteJobs) else f" ({clipped(fields_words(command))})"
        answer = "" if value is None else f", and answers {clipped(record_words(value))}"
        if isinstance(command, c.AcquireLock) and value and value[0] == "waiting":
            answer = f", and lets it wait with token {value[1]}"
        if isinstance(command, c.TryLock) or (isinstance(command, c.AcquireLock) and command.ttl_ms):
            is_minor = False  # Only the command says for how long, and for which owner.
        text = f"The store {verb} `{name}`{given.removesuffix(' (no options)')} of {whose}"
        of_session = isinstance(command, c.Subscribe | c.CloseSession | c.ReplaceSessions)
        sessions = getattr(command, "session_ids", session * of_session)
        is_minor |= bool(sessions) or (isinstance(command, c.Transaction) and not refusal)
        about = things | subjects_of(call=call, session=sessions)
        self._say(f"{text}{f' as `{refusal}`' if refusal else answer}.", is_minor=is_minor, about=about)

    def _follow_sessions(self, changes: Changes) -> None:
        store, before = self.ledger.store, self._sessions
        self._sessions = self.ledger.sessions.keys() & store.sessions
        for session in sorted(before - self._sessions):
            how = "as expired" if session in self.ledger.expired else self._occasion(changes)
            self._say(f"The store ends session {session} {how}.", about=subjects_of(session=session))
        for session in sorted(
            self._sessions & {each.session for each in (*changes.commands, *changes.repeats)}
        ):
            lasts = self._lasts(session, store.sessions[session].expires_lt)
            text = f"{self.who(session)} renews its session. {lasts}"
            self._renewals[session] = Sentence(
                self._at_ns, text, "", event=self._number, about=subjects_of(session=session)
            )

    def _add_ends(self, first: int) -> None:
        """Add the end of a timed lease to the sentences about it, from position `first` on."""
        store, before = self.ledger.store, self._ends_lt
        self._ends_lt = {each.token: each.expires_lt for each in store.locks.values() if each.expires_lt}
        for token in store.leases.fetched:
            self._ends_lt[token] = store.leases[token].since_lt + store.limits.invisibility_ms
        for position, each in enumerate(self.sentences[first:], first):
            for token, end_lt in self._ends_lt.items():
                if ("token", token) in each.about:
                    end = (
                        "The store leaves its end unchanged."
                        if before.get(token) == end_lt
                        else self._lasts(token, end_lt)
                    )
                    self.sentences[position] = each._replace(text=f"{each.text} {end}")

    def _lasts(self, lease: int, end_lt: int) -> str:
        """Tell the end of a lease in true time, from which the clocks of a run differ a little."""
        left_ns = (end_lt - self.ledger.store.lt) * MS
        end = instant_words(self._at_ns + left_ns)
        if checked_ns := self._story.facts.deadlines.get((lease, self.ledger.store.applied_index)):
            stop = f"by {instant_words(checked_ns)}"
        else:
            stop = f"within {time_words(int(left_ns * LEASE_SHARE))} on the holder's clock"
        return f"It lasts until about {end}{'' if self._case.store else f', and work must stop {stop}'}."
