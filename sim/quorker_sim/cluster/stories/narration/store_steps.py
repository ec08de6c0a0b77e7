"""Tells the steps of the job store that only the story of a failure needs: each command with its
answer, each session, and until when each lease lasts."""

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.raft.messages import Entry
from quorker_core.session_terms import LEASE_SHARE
from quorker_sim.cases.case import Case
from quorker_sim.cluster.stories.facts import facts_of
from quorker_sim.cluster.stories.holders import Answered, Changes, Ending, commands_in
from quorker_sim.cluster.stories.narration.sentences import Narration, Sentence
from quorker_sim.cluster.stories.words import NO_OPTIONS, format_fields, format_record, keys_in
from quorker_sim.stories.events import EventKind, StoryEvent, things_in
from quorker_sim.stories.foreign_text import JOB
from quorker_sim.stories.names import process_lane
from quorker_sim.stories.story import Story
from quorker_sim.stories.violation_subjects import only
from quorker_sim.world.phrases import format_duration, format_instant, listed
from quorker_sim.world.text import Tag, Text, client, clipped, fill, lane, tagged, tagged_parts, token
from quorker_sim.world.units import MS
from quorker_sim.world.violation import Reference, call_of, session_in, subjects_of

SMALLEST_TOKEN: Final = 10_000  # A malformed command may have any number as its token.
LONG_DIGITS: Final = 15  # as in the name of a file, or the random number that opens a session


class FailureNarration(Narration):
    """Adds these steps to the usual sentences, with the ids of the trace. `calls` has the name of
    each committed command, and what it is about."""

    def __init__(self, case: Case, story: Story) -> None:
        super().__init__(case, story)
        self.board.tells_all = True
        self.calls: dict[str, tuple[str, frozenset[Reference]]] = {}
        self._ends_lt: dict[int, int] = {}  # of fetches and locks that have a time of their own
        self._sessions: set[int] = set()  # the open ones
        self._renewals: dict[int, Sentence] = {}  # until when each session lasts, as of its last renewal

    def who(self, session: int) -> str:
        """Return the lane of the process that has a session."""
        if number := self.ledger.worker(session):
            return client(number)
        name = self.ledger.holder(session)
        return lane(process_lane(name)) if name.startswith("node-") else "a client"

    def leases_among(self, things: Iterable[Reference]) -> frozenset[Reference]:
        """Return the jobs, and the numbers that are tokens."""
        numbers = {value for kind, value in things if kind in (Tag.TOKEN, Tag.NUMBER)}
        ledger = self.ledger
        tokens = (each for each in (*ledger.leases, *ledger.tickets) if each in numbers)
        return subjects_of(token=tokens) | only(things, "job")

    def last_renewals(self) -> Iterator[Sentence]:
        """Yield the last renewal of each session. It is minor if it is recent, or if the session
        was closed."""
        for session, lasts in self._renewals.items():
            is_old = (
                self._story.events[-1].at_ns - lasts.at_ns > self.ledger.sessions[session].ttl_ms * MS / 2
            )
            is_missed = session in self.ledger.expired or (is_old and session in self._sessions)
            words = (
                "{} renews its session for the last time. {}" if is_missed else "{} renews its session. {}"
            )
            yield lasts._replace(text=fill(words, self.who(session), lasts.text), is_minor=not is_missed)

    def _name_for(self, part: Text) -> str | None:
        """Give a name to each job, token, session and call, even if no entry has created it."""
        value = part.value
        ledger = self.ledger
        if isinstance(value, str):
            if part.tag in (Tag.JOB, Tag.BATCH) and JOB.fullmatch(value):
                self.board.name(value)
            return self._format_call(value) if part.tag is Tag.CALL and part else super()._name_for(part)
        is_number = part.tag is Tag.NUMBER and value >= SMALLEST_TOKEN
        if part.tag is Tag.SESSION or (is_number and value in ledger.sessions and value not in ledger.leases):
            return self._format_session(value)
        is_lease = is_number and (value in ledger.leases or value in ledger.tickets)
        if is_lease or (part.tag is Tag.TOKEN and value >= SMALLEST_TOKEN):
            return f"token {self.board.token(value)}"
        return (
            f"…{part[-4:]}"
            if part.tag is Tag.NUMBER and len(part) >= LONG_DIGITS and part.isdigit()
            else None
        )

    def _format_call(self, call: str) -> str:
        name = f"the `{self.calls[call][0]}`" if call in self.calls else "a"
        return fill("{} call of {}", name, self.who(session_in(call)))

    def _format_session(self, session: int) -> str:
        who = self.who(session)
        own = [each for each in self.ledger.sessions if self.who(each) == who]
        if session not in own:
            return "an unknown session"
        return (
            fill("session no. {} of {}", own.index(session) + 1, who)
            if own[1:]
            else fill("the session of {}", who)
        )

    def _is_news(self, event: StoryEvent) -> bool:
        return event.kind in (EventKind.FAULT, EventKind.CRASH) or super()._is_news(event)

    def _follow_entry(self) -> None:
        first = len(self.sentences)
        entry = facts_of(self._story).committed[self.ledger.position].entry
        try:
            changes = self.ledger.apply_next()
            self._on_unanswered(entry, of_clients=False)
            self._on_changes(changes)
            self._on_postponed(entry)
        except Exception:  # noqa: BLE001  # A store with a bug may raise, or give a malformed answer.
            del self.sentences[first:]
            self._on_unanswered(entry, of_clients=True)
        of_entry = subjects_of(entry=entry.index)
        self.sentences[first:] = [
            each._replace(about=each.about | of_entry) for each in self.sentences[first:]
        ]

    def _on_unanswered(self, entry: Entry, *, of_clients: bool) -> None:
        """Tell the members' own commands, which have no answer, and on request those of clients."""
        if not facts_of(self._story).stores:
            return
        for session, seq, command in commands_in(entry):
            if of_clients or not (session or seq):
                self._on_command(Answered(session, command, None, "", seq), "gets", is_minor=True)

    def _on_postponed(self, entry: Entry) -> None:
        """Tell the commands that get their answer later, because they wait for the history."""
        if not facts_of(self._story).stores:
            return
        for session, seq, command in commands_in(entry):
            if session and call_of(session, seq) not in self.calls:
                self._on_command(Answered(session, command, None, "", seq), "gets", is_minor=True)

    def _sender(self, session: int, seq: int) -> str:
        return self.who(session) if session or seq else "a member"

    def _occasion(self, changes: Changes) -> str:
        """Name the commands of an entry that has ended a lease or a session early."""
        commands = commands_in(changes.committed.entry)
        names = {
            fill("`{}` of {}", type(each).__name__, self._sender(session, seq)): None
            for session, seq, each in commands
        }
        return fill("while it applies {}", clipped(listed([*names])))

    def _on_changes(self, changes: Changes) -> None:
        enqueues = (each for each in changes.commands if isinstance(each.command, c.EnqueueJobs))
        calls = Counter(
            job
            for each in enqueues
            for job in (part.value for part in tagged_parts(format_record(each.value), Tag.JOB))
        )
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
                lease.ending = None
                what = "the lock on " if lease.kind == "lock" else ""
                words = "The store takes {what}{name} from {worker} before its lease is over, {occasion}."
                self.board.tell(lease, words, what=what, occasion=self._occasion(changes))
        first = len(self.sentences)
        self.board.follow(changes)
        self.clients.follow(changes)
        self._add_ends(first)

    def _things_of(self, answered: Answered) -> frozenset[Reference]:
        command = answered.command
        tokens = (
            [command.base + each for each in command.tokens] if isinstance(command, c.CompleteJobs) else []
        )
        named = subjects_of(
            job=getattr(command, "job_id", ""), lock=getattr(command, "resource", ""), token=tokens
        )
        shown = things_in(Text(format_fields(command), format_record(answered.value)))
        return named | subjects_of(key=keys_in(command)) | self.leases_among(shown)

    def _on_command(self, answered: Answered, verb: str, *, is_minor: bool) -> None:
        """Tell a command. It is minor if another sentence tells what it has done."""
        session, command, value, refusal, seq = answered
        name = type(command).__name__
        call = call_of(session, seq)
        things = self._things_of(answered)
        self.calls.setdefault(call, (name, things))
        whose = self._sender(session, seq)
        if isinstance(command, c.OpenSession) and value:
            lease = format_duration(command.ttl_ms * MS)
            text = fill("{} opens a session, which ends {} after its last renewal.", self.who(value), lease)
            self._say(text, is_minor=True, about=subjects_of(session=value, call=call))
            return
        options = NO_OPTIONS if isinstance(command, c.CompleteJobs) else format_fields(command)
        given = "" if options is NO_OPTIONS else fill(" ({})", clipped(options))
        answer = "" if value is None else fill(", and answers {}", clipped(format_record(value)))
        if isinstance(command, c.AcquireLock) and value and value[0] == "waiting":
            answer = fill(", and lets it wait with {}", token(value[1]))
        if isinstance(command, c.TryLock) or (isinstance(command, c.AcquireLock) and command.ttl_ms):
            is_minor = False  # Only the command says for how long, and for which owner.
        text = fill(
            "The store {} `{}`{} of {}{}.",
            verb,
            name,
            given,
            whose,
            f" as `{refusal}`" if refusal else answer,
        )
        of_session = isinstance(command, c.Subscribe | c.CloseSession | c.ReplaceSessions)
        sessions = getattr(command, "session_ids", session * of_session)
        is_minor |= bool(sessions) or (isinstance(command, c.Transaction) and not refusal)
        about = things | subjects_of(call=call, session=sessions)
        self._say(text, is_minor=is_minor, about=about)

    def _follow_sessions(self, changes: Changes) -> None:
        store = self.ledger.store
        before = self._sessions
        self._sessions = self.ledger.sessions.keys() & store.sessions
        for session in sorted(before - self._sessions):
            how = "as expired" if session in self.ledger.expired else self._occasion(changes)
            self._say(
                fill("The store ends {} {}.", tagged(Tag.SESSION, session, "session "), how),
                about=subjects_of(session=session),
            )
        for session in sorted(
            self._sessions & {each.session for each in (*changes.commands, *changes.repeats)}
        ):
            lasts = self._lasts(session, store.sessions[session].expires_lt)
            self._renewals[session] = Sentence(
                self._at_ns, lasts, "", event=self._number, about=subjects_of(session=session)
            )

    def _add_ends(self, first: int) -> None:
        """Add the end of a timed lease to the sentences about it, from position `first` on."""
        store = self.ledger.store
        before = self._ends_lt
        self._ends_lt = {each.token: each.expires_lt for each in store.locks.values() if each.expires_lt}
        for fetched in store.leases.fetched:
            self._ends_lt[fetched] = store.leases[fetched].since_lt + store.limits.invisibility_ms
        for position, each in enumerate(self.sentences[first:], first):
            for lease, end_lt in self._ends_lt.items():
                if ("token", lease) in each.about:
                    end = (
                        "The store leaves its end unchanged."
                        if before.get(lease) == end_lt
                        else self._lasts(lease, end_lt)
                    )
                    self.sentences[position] = each._replace(text=fill("{} {}", each.text, end))

    def _lasts(self, lease: int, end_lt: int) -> str:
        """Tell the end of a lease in true time, from which the clocks of a run differ a little."""
        left_ns = (end_lt - self.ledger.store.lt) * MS
        end = format_instant(self._at_ns + left_ns)
        if checked_ns := facts_of(self._story).deadlines.get((lease, self.ledger.store.applied_index)):
            stop = fill("by {}", format_instant(checked_ns))
        else:
            stop = fill("within {} on the holder's clock", format_duration(int(left_ns * LEASE_SHARE)))
        return fill(
            "It lasts until about {}{}.",
            end,
            fill(", and work must stop {}", stop) if self.subject.has_members else "",
        )
