"""Divides the time of a job, from its call or its slot to its end, into named parts without a rest.

While a job is leased, its parts come from the lease and from the events of its holder. At all other
times the store says what holds the job: the committed log is applied once more, and after each
entry the store is asked for the job's blockers. That costs a query for each waiting job and entry,
so it is done only for the jobs that somebody asks for.

The store knows nothing of the time between two entries. So the run adds what only it can know: that
a delay was already over, that the cluster had no leader, that a worker was frozen or could not take
the arguments, and that other jobs started first.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from itertools import pairwise
from operator import attrgetter
from typing import Final, NamedTuple

from quorker_core.jobs.commands.new_job import DEFAULT_QUEUE
from quorker_core.jobs.queries.blockers import job_blockers
from quorker_core.jobs.queries.rows import BlockerRow
from quorker_core.jobs.records.lifecycle import FINISHED
from quorker_sim.cluster.cases.sizes import resized
from quorker_sim.cluster.stories.facts import facts_of
from quorker_sim.cluster.stories.holders import ROUNDING_NS, Ending, Lease, Ledger
from quorker_sim.cluster.stories.job_table import JobRecord, Work, job_records, work_of
from quorker_sim.cluster.stories.outages import Period, outages
from quorker_sim.stories.spans import spans_of
from quorker_sim.stories.story import Story
from quorker_sim.world.process_ids import ProcessId
from quorker_sim.world.text import Tag, Text, client, fill, job_id, rewritten, tagged

OF_STORE: Final = {
    "delay": "waiting for its delay to pass",
    "retry": "waiting until its retry is due",
    "debounce": "waiting for its debounce time to pass",
    "postponed": "waiting to be offered to the workers again",
    "isolated": "waiting for a worker that runs no other job that may crash it",
    "parent": "waiting for its parent",
    "batch": "waiting for its batch",
    "sleep": "waiting for the end of its sleep",
    "signal": "waiting for a signal",
    "child": "waiting for its child",
    "step_retry": "waiting until the retry of a step is due",
    "queue_paused": "waiting for its paused queue",
    "tenant": "waiting for the concurrency limit of its tenant",
    "ordered": "waiting for its ordered key",
    "limit_paused": "waiting for its paused limit",
    "concurrency": "waiting for its concurrency limit",
    "deadlock": "waiting for a limit that its waiting caller holds",
    "rate": "waiting for its rate limit",
    "no_worker": "waiting for a worker that takes its queue",
    "unknown_task": "waiting for a worker that knows its task",
    "old_version": "waiting for a worker with a newer version of its task",
    "workers_paused": "waiting for a worker that is not paused",
    "workers_offline": "waiting for a worker that is connected",
    "workers_busy": "waiting for a worker with a free slot",
    "quarantined": "waiting in quarantine",
    "storage_api": "waiting to be fetched",
}
"""Has the words for each blocker of the store."""
OF_RUN: Final = {
    "commit": "waiting for its commit",
    "slot": "waiting for its schedule to fire",
    "leader": "waiting for a leader that can commit",
    "dispatch": "waiting for the leader to hand it out",
    "delivery": "waiting for its worker to begin it",
    "attempt": "in an attempt",
    "report": "waiting for the commit of its report",
    "lost_lease": "waiting for its lost lease to end",
    "lease": "waiting for its lease to end",
    "ended": "waiting to be requeued after its end",
    "missing": "missing from the store",
}
"""Has the words for the other kinds of parts."""
PARTS: Final = OF_STORE | OF_RUN
WITH_JOB: Final = ("parent", "child", "ordered", "deadlock")  # The subject of these blockers is a job.
NEED_ONLY_A_COMMIT: Final = ("commit", "slot", "dispatch", "report")
LOSSES: Final = (Ending.EXPIRED, Ending.SESSION_ENDED, Ending.NOT_RENEWED)
FROZEN: Final = "with that worker frozen"
NO_LEADER: Final = "with no leader that can commit"


class Part(NamedTuple):
    """Describes a period of a job. Its `kind` is a key of `PARTS`. `subject` names the worker, the
    job or the limit that it concerns, and `circumstance` is `FROZEN`, `NO_LEADER` or ""."""

    kind: str
    from_ns: int
    to_ns: int = 0
    subject: str = ""
    circumstance: str = ""
    is_timed: bool = False  # The store has set its end, so no outage explains it.

    @property
    def length_ns(self) -> int:
        return self.to_ns - self.from_ns

    @property
    def words(self) -> str:
        words = fill("{} ({})", PARTS[self.kind], self.subject) if self.subject else PARTS[self.kind]
        return fill("{} {}", words, self.circumstance) if self.circumstance else words


class Accounts:
    """Holds the `jobs` of a finished run, and computes their parts on demand."""

    def __init__(self, story: Story, ledger: Ledger) -> None:
        self.story = story
        self.ledger = ledger
        self._work = work_of(story)
        self.jobs = job_records(story, ledger, self._work)
        self._parts: dict[str, list[Part]] = {}

    def parts_of(self, job: JobRecord) -> list[Part]:
        self.prepare([job])
        return self._parts[job.id]

    def prepare(self, jobs: Iterable[JobRecord]) -> None:
        """Compute the parts of several jobs, for the price of one pass over the log."""
        new = [job for job in jobs if job.id not in self._parts]
        if not new:
            return
        with resized(facts_of(self.story).sizes):
            waits = self._waits(new)
        for job in new:
            self._parts[job.id] = [*self._divided(job, waits[job.id])]

    def written(self, words: str) -> str:
        """Return the words of a part with the story's names for jobs and workers."""

        def name(part: Text) -> str | None:
            if part.tag is Tag.LANE:
                return f"worker {ProcessId(part).number}"
            return self.story.names.name_for(part)

        return str(rewritten(words, name))

    def _waits(self, jobs: Sequence[JobRecord]) -> dict[str, list[Part]]:
        """Return the beginnings of the parts in which the jobs are stored but not leased."""
        ledger = Ledger(facts_of(self.story))
        waits = {job.id: list[Part]() for job in jobs}
        causes: dict[str, list[Part]] = {}  # of each job, as of the last entry
        last_ns = max(job.until_ns for job in jobs)
        for committed in facts_of(self.story).committed[: self.ledger.applied]:
            if committed.at_ns > last_ns:
                break
            for each, parts in causes.items():
                _extend(waits[each], parts, committed.at_ns)
            ledger.apply_next()
            stored = (job.id for job in jobs if job.id in ledger.jobs and committed.at_ns <= job.until_ns)
            causes = {each: [*_causes(ledger, each, committed.at_ns)] for each in stored}
        for each, parts in causes.items():
            _extend(waits[each], parts, last_ns)
        return waits

    def _divided(self, job: JobRecord, waits: Sequence[Part]) -> Iterator[Part]:
        """End each part where the next one begins."""
        leased = (part for lease in job.leases for part in self._of_lease(lease))
        later = sorted([*waits, *leased], key=attrgetter("from_ns"))
        first = Part("slot" if job.has_slot else "commit", job.called_ns)
        begun = [first, *(part for part in later if part.kind and part.from_ns <= job.until_ns)]
        ends = [*(part.from_ns for part in begun[1:]), job.until_ns]
        parts = [part._replace(to_ns=to_ns) for part, to_ns in zip(begun, ends, strict=True)]
        for part in _joined(each for each in parts if each.length_ns or each.kind == "attempt"):
            yield from self._with_circumstances(part._replace(subject=part.subject or self._why(job, part)))

    def _why(self, job: JobRecord, part: Part) -> str:
        """Return what the leases add to a blocker, or ""."""
        if part.kind == "postponed":
            earlier = [each for each in job.leases if each.from_ns <= part.from_ns]
            if earlier and earlier[-1].token in facts_of(self.story).unfit:
                return fill("{} cannot take its arguments", client(self.ledger.worker(earlier[-1].session)))
        if part.kind == "workers_busy":
            leases = (lease for other in self.jobs if _outranks(other, job) for lease in other.leases)
            if any(part.from_ns < each.from_ns < part.to_ns for each in leases):
                return "jobs with a higher priority start first"
        return ""

    def _of_lease(self, lease: Lease) -> Iterator[Part]:
        """Yield the beginnings of the parts of a lease."""
        worker = client(self.ledger.worker(lease.session))
        end_ns = self.story.events[-1].at_ns if lease.to_ns is None else lease.to_ns
        is_lost = lease.ending in LOSSES
        work = self._work.get(lease.token, Work(lease.from_ns) if lease.kind == "fetch" else None)
        if work is None or work.from_ns > end_ns:
            if lease.from_ns < end_ns:
                yield Part("lost_lease" if is_lost else "delivery", lease.from_ns, subject=worker)
            return
        yield Part("delivery", lease.from_ns, subject=worker)
        yield Part("attempt", work.from_ns, subject=worker)
        stops_ns = [end_ns if work.to_ns is None else work.to_ns]
        # A freeze that outlasts the lease ends the attempt, unless that runs in a worker process.
        if is_lost and lease.token not in facts_of(self.story).process_ends:
            stops_ns += [max(began, work.from_ns) for began, to in self._freezes[worker] if to >= end_ns]
        if (stop_ns := min(stops_ns)) < end_ns:
            kind = "lost_lease" if is_lost else "report" if lease.last_report else "lease"
            yield Part(kind, stop_ns, subject=worker)

    def _with_circumstances(self, part: Part) -> Iterator[Part]:
        for piece, is_frozen in _cut(
            part, self._freezes.get(part.subject, ()) if part.kind in OF_RUN else ()
        ):
            if is_frozen:
                yield piece._replace(circumstance=FROZEN)
            elif part.is_timed or part.kind == "attempt":
                yield piece
            else:
                yield from (_in_outage(each) if is_in else each for each, is_in in _cut(piece, self._outages))

    @cached_property
    def _outages(self) -> list[Period]:
        return [*outages(self.story)]

    @cached_property
    def _freezes(self) -> defaultdict[str, list[Period]]:
        """Return when the process of each worker was frozen."""
        freezes = defaultdict[str, list[Period]](list)
        for span in spans_of(self.story):
            for worker, home in self.story.facts.homes.items():
                if span.kind == "frozen" and span.lane in (worker, home):
                    freezes[worker].append((span.from_ns, span.to_ns))
        return freezes


def _causes(ledger: Ledger, job: str, at_ns: int) -> Iterator[Part]:
    """Yield what holds a job now, and what holds it next whenever a blocker ends by itself. A
    leased job gets a part without a kind."""
    store = ledger.store
    stored = store.jobs.get(job)
    if ledger.jobs[job].state in FINISHED:
        yield Part("ended", at_ns)
    elif stored is None:
        yield Part("missing", at_ns)
    elif stored.token or job in store.index.fetched:
        yield Part("", at_ns)
    else:
        for row in job_blockers(store, job) or ():
            if row.until_wt and ledger.true_ns(row.until_wt) < at_ns - ROUNDING_NS:
                continue
            yield Part(row.code, at_ns, subject=_subject_of(row), is_timed=row.until_wt > 0)
            if not row.until_wt:
                return
            at_ns = max(at_ns, ledger.true_ns(row.until_wt))
        yield Part("dispatch", at_ns)


def _subject_of(row: BlockerRow) -> str:
    if row.code in WITH_JOB:
        return job_id(row.subject)
    if row.code == "tenant":
        return fill("{} at a time for {}", row.limit, tagged(Tag.NAME, row.subject))
    if row.code == "concurrency":
        return fill("{} at a time", row.limit)
    if row.code == "no_worker" and row.subject != DEFAULT_QUEUE:
        return tagged(Tag.NAME, row.subject)
    return ""


def _outranks(other: JobRecord, job: JobRecord) -> bool:
    is_rival = (other.spec.queue, other.tenant) == (job.spec.queue, job.tenant)
    return is_rival and other.spec.priority > job.spec.priority


def _extend(waits: list[Part], causes: Sequence[Part], next_ns: int) -> None:
    """Add the causes that begin before the next entry, unless one only repeats the last. The leader
    needs a moment to notice that a time has come, which is no part of its own."""
    first, *later = causes
    for part in (first, *(each for each in later if each.from_ns < next_ns - ROUNDING_NS)):
        if not waits or not _is_same(waits[-1], part):
            waits.append(part)


def _is_same(one: Part, other: Part) -> bool:
    return (one.kind, one.subject, one.is_timed) == (other.kind, other.subject, other.is_timed)


def _joined(parts: Iterable[Part]) -> list[Part]:
    joined: list[Part] = []
    for part in parts:
        if joined and part.kind != "attempt" and _is_same(joined[-1], part):
            joined[-1] = joined[-1]._replace(to_ns=part.to_ns)
        else:
            joined.append(part)
    return joined


def _cut(part: Part, periods: Sequence[Period]) -> Iterator[tuple[Part, bool]]:
    """Cut a part at the borders of periods, and say of each piece whether it lies in one."""
    borders = {at_ns for period in periods for at_ns in period if part.from_ns < at_ns < part.to_ns}
    for from_ns, to_ns in pairwise([part.from_ns, *sorted(borders), part.to_ns]):
        yield part._replace(from_ns=from_ns, to_ns=to_ns), any(a <= from_ns < b for a, b in periods)


def _in_outage(part: Part) -> Part:
    if part.kind in NEED_ONLY_A_COMMIT:
        return Part("leader", part.from_ns, part.to_ns)
    return part._replace(circumstance=NO_LEADER)
