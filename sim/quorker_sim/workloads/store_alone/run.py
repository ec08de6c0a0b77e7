"""Applies the log of a case to one job store, under the oracles, and tells the story of the run."""

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import CommandBatch, decode_entry, decode_group
from quorker_core.jobs.commands.bounds import FIRST_LEVEL, BadCommand
from quorker_core.jobs.commands.new_job import STEPS_HEADER
from quorker_core.jobs.commands.outcome import ApplyResult
from quorker_core.jobs.schedules.commands import SLOT_HEADER
from quorker_core.jobs.store import JobStore
from quorker_core.member.job_counts import JobCounts
from quorker_core.packing import Decoded
from quorker_core.raft.messages import LEVEL, NORMAL, Entry
from quorker_sim.cases.case import Case
from quorker_sim.cases.fields import DRAW_MAX
from quorker_sim.cluster.cases.sizes import resized
from quorker_sim.cluster.cases.subjects import StoreAlone
from quorker_sim.cluster.stories.facts import CommittedEntry, facts_of
from quorker_sim.cluster.stories.words import format_record, format_result
from quorker_sim.oracles.bookkeeping import check_deadline, check_size
from quorker_sim.oracles.expiry import check_nothing_is_overdue, expire_all
from quorker_sim.oracles.general.changes import WatchedStore
from quorker_sim.oracles.general.checks import GeneralChecks
from quorker_sim.oracles.general.copies import copy_miscounts
from quorker_sim.oracles.model.reference_model import ReferenceModel
from quorker_sim.oracles.model.state import CLOCK_ERROR_MS
from quorker_sim.oracles.queries import Survey
from quorker_sim.oracles.schedules import ScheduleChecks
from quorker_sim.oracles.store_invariants import WALL_FOLLOWS, require_applied
from quorker_sim.stories.events import LOG, EventKind
from quorker_sim.stories.trace import Trace, What
from quorker_sim.workloads.store_alone.caps import OF_RULES, lowered
from quorker_sim.workloads.store_alone.commands import DrawnCommands
from quorker_sim.workloads.store_alone.health import check_findings
from quorker_sim.workloads.store_alone.history_reads import check_with_history
from quorker_sim.workloads.store_alone.mistakes import check_spoiled_entries, check_spoiled_snapshot
from quorker_sim.workloads.store_alone.reads import check_drawn_queries
from quorker_sim.workloads.store_alone.removals.trials import RemovalTrials
from quorker_sim.workloads.store_alone.traffic import LogItem, Raise, Traffic
from quorker_sim.world import text
from quorker_sim.world.randomness import Stream
from quorker_sim.world.text import Tag, fill
from quorker_sim.world.units import MS
from quorker_sim.world.violation import call_of

CLIENTS: Final = "c1"  # the row of all clients in a diagram
GLANCES_PPM: Final = 150_000


class StoreRun:
    """Runs one case with `[store]`. Call `run` only once."""

    def __init__(self, case: Case[StoreAlone], trace: Trace) -> None:
        self.case = case
        self.trace = trace
        self.sometimes: Counter[str] = Counter()

    def run(self) -> None:
        """Make all moves, and then let everything expire. Raises `Violation`."""
        caps = OF_RULES if self.case.subject.store.small_caps else ()
        with resized(self.case.subject.sizes), lowered(caps, Stream(self.case.seed, "caps")):
            self._begin()
            for move in self.case.subject.moves:
                self._apply_all(self.traffic.play(move))
                if move.name == "read":
                    self._read(Stream(move.draw, "read"))
            self._apply_all(self.traffic.flush())
            self._finish()

    def _begin(self) -> None:
        case = self.case
        knobs = case.subject.store
        self.store = WatchedStore(level=knobs.level)
        self.traffic = Traffic(case, self.store)
        self._general = GeneralChecks(self.store, case.seed, self._note, keeps_history=not knobs.model)
        self._removals = RemovalTrials(self._general, case, self._note)
        self._model = ReferenceModel(self._note) if knobs.model else None
        self._schedules = ScheduleChecks(self._note)
        self._glances = Stream(case.seed, "glances")
        self._counts = JobCounts()  # An exception in this code would stop a leader.
        self._answered: set[tuple[int, int]] = set()
        if self.trace.story is not None:
            self.trace.story.now = lambda: self.traffic.lt * MS
            facts_of(self.trace.story).begin_alone(knobs.level, keeps_history=not knobs.model)
        self._on_level()

    def _note(self, situation: str) -> None:
        self.sometimes[situation] += 1

    def _apply_all(self, items: Iterable[LogItem]) -> None:
        for item in items:
            self._tell_commit(item)
            if isinstance(item, Raise):
                self._general.raise_level(self.store.applied_index + 1, *item)
                self._on_level()
            else:
                self._apply(item)
                self._glance()
                self._removals.on_entry()
            self.trace.record(self.store.lt, What.APPLIED, 1, int.from_bytes(self.store.chain[:7]))

    def _on_level(self) -> None:
        store = self.store
        model = self._model
        self._tell(LOG, EventKind.PHASE, f"the store has format level {store.level}")
        self._raised_order = store.order  # A new level may count the sizes of new jobs differently.
        self._schedules.level = store.level
        if store.level >= WALL_FOLLOWS and not self._schedules.wall_follows:
            # A client's job that stood for a slot by its unique key does not name that slot.
            of_slots = {job.id for job in store.jobs.values() if SLOT_HEADER in dict(job.spec.headers)}
            self._schedules.follow_wall(of_slots)
        if model is not None and store.level > FIRST_LEVEL:
            model.on_raise(store.applied_index, store.level)

    def _apply(self, data: bytes) -> None:
        store = self.store
        batch = decode_entry(data)
        if self._schedules.wall_follows and store.wt + batch.lt - store.lt - batch.wt > CLOCK_ERROR_MS:
            self._schedules.on_set_back()
        try:
            outcome = self._general.apply(store.applied_index + 1, data)
        finally:
            if self.trace.story is not None:
                self._tell_entry(batch, store.outcome)
        require_applied(store.applied_index, outcome)
        self._counts.on_applied(store)
        due = store.due(store.lt, store.wt)
        if self._model is not None:
            self._model.on_entry(store.applied_index, batch, outcome)
            self._model.compare_touched(store)
            if not due:
                check_nothing_is_overdue(self._model)
            self._check_schedules(batch, outcome)
        check_deadline(store, due)
        for job in map(store.jobs.get, outcome.finished):
            if job is not None and job.created > self._raised_order:
                check_size(job, store.jobs.weights)

    def _check_schedules(self, batch: CommandBatch, outcome: ApplyResult) -> None:
        for (session, seq, wire), (*_, reply) in zip(_commands_in(batch), outcome.replies, strict=True):
            if not reply[0] and (session, seq) not in self._answered:
                self._answered.update([(session, seq)] if session else ())
                self._schedules.on_command(c.decode(wire), reply, self.store.wt, 0)
        for _, _, grant in outcome.notices:
            job = self.store.jobs.get(grant.job_id) if isinstance(grant, c.JobGrant) else None
            # With a unique key, an older job may stand for a slot.
            if isinstance(grant, c.JobGrant) and job and not job.spec.unique_key:
                declared = tuple(header for header in grant.headers if header[0] != STEPS_HEADER)
                self._schedules.on_granted(grant._replace(headers=declared))

    def _glance(self) -> None:
        """Sometimes check the queries about the job of the last command. Many states of a job last
        too briefly for a whole survey to find them."""
        if self._glances.chance(GLANCES_PPM) and (job := self.store.jobs.get(self.traffic.drawn.job_id)):
            Survey(self.store, self._glances).check_job(job)

    def _read(self, draw: Stream) -> None:
        self._tell(CLIENTS, EventKind.READ, "asks all kinds of queries")
        survey = Survey(self.store, draw)
        survey.check(self._model)
        self.trace.record(self.store.lt, What.CLIENT, 1, survey.checksum)
        content = b"".join(self.store.snapshot().chunks())
        loaded = JobStore.restore([content])
        copy_miscounts(self.store, loaded)
        check_findings(self.store, loaded, Stream(self.case.seed, "health", self.store.applied_index))
        moves = Stream(self.case.seed, "history", self.store.applied_index)
        check_with_history(self.store, content, moves, self._note)
        # These draws must not change the later moves, which the released versions replay too.
        drawn = DrawnCommands(loaded, draw.below(DRAW_MAX), has_model=False)
        drawn.wt = self.traffic.drawn.wt
        drawn.disk = self.traffic.drawn.disk
        check_drawn_queries(self.store, loaded, drawn)
        check_spoiled_entries(drawn)
        check_spoiled_snapshot(content, self.store.applied_index, draw)

    def _finish(self) -> None:
        self._tell(LOG, EventKind.PHASE, "all jobs are deleted or expire")
        self._general.finish()
        if self._model is not None and self.store.applied_index:
            expire_all(self.store, self._model, Stream(self.case.seed, "expiry"))

    # ------------------------------------------------------------------ the story

    def _tell(self, lane: str, kind: EventKind, words: str) -> None:
        if self.trace.story is not None:
            self.trace.story.begin(lane, kind, words)

    def _tell_commit(self, item: LogItem) -> None:
        if (story := self.trace.story) is not None:
            kind, data = (
                (LEVEL, bytes([item.level]) + item.founding) if isinstance(item, Raise) else (NORMAL, item)
            )
            index = self.store.applied_index + 1
            facts_of(story).committed.append(
                CommittedEntry(story.now(), Entry(index=index, term=1, kind=kind, data=data))
            )
            story.add(LOG, EventKind.COMMIT, fill("gets {}", text.entry(index)), first=index, last=index)

    def _tell_entry(self, batch: CommandBatch, outcome: ApplyResult) -> None:
        index = text.entry(self.store.applied_index)
        replies = {each[:2]: each[2] for each in outcome.replies}
        for session, seq, wire in _commands_in(batch):
            call = text.hidden(Tag.CALL, call_of(session, seq))
            sender = fill("{} of {}{}", seq, text.session(session), call) if session else "a member"
            reply = replies.get((session, seq), "deferred") if seq else "done"
            answer = reply if isinstance(reply, str) else format_result(reply)
            self._tell(
                CLIENTS, EventKind.OPERATION, fill("{}, {}: {} -> {}", index, sender, _words(wire), answer)
            )
        for notice in outcome.notices:
            self._tell(
                LOG,
                EventKind.DECISION,
                fill("{} gets {}", text.session(notice.session), format_record(notice.payload)),
            )
        for job_id in outcome.finished:
            self._tell(
                LOG,
                EventKind.DECISION,
                fill("{} ends: {}", text.job_id(job_id), self.store.jobs.state_of(job_id) or "gone"),
            )
        for job_id in outcome.evicted:
            self._tell(LOG, EventKind.DECISION, fill("{} is evicted", text.job_id(job_id)))
        for record in outcome.records:
            self._tell(
                LOG,
                EventKind.DECISION,
                fill("history record {}: {}", record.number, text.job_id(record.job_id) or "a recall"),
            )


def _commands_in(batch: CommandBatch) -> Iterator[tuple[int, int, Decoded]]:
    """Yield the session, the sequence number and the wire form of each command of an entry."""
    for group in map(decode_group, batch.groups):
        yield from ((group.session, seq, wire) for seq, wire in group.commands)


def _words(wire: Decoded) -> str:
    try:
        return format_record(c.decode(wire))
    except BadCommand:
        return f"{format_record(wire):.200}"
