"""Tells what the committed entries do to each job, fetch and lock. It leaves out the jobs with
which the simulator tests the recovery.

Job ids and tokens are too long to compare at a glance. So jobs are named A, B, C, and tokens are
numbered 1, 2, 3 in their true order.
"""

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Final, Protocol, TypedDict, Unpack

from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.sessions import LeaseKind
from quorker_core.raft.messages import Entry
from quorker_sim.cluster.stories.facts import Facts, name_of
from quorker_sim.cluster.stories.holders import Changes, Ending, Lease, Ledger, Report
from quorker_sim.cluster.stories.narration.tasks import TaskWords, without_job
from quorker_sim.cluster.stories.words import format_fields, keys_in
from quorker_sim.stories.names import Names, job_letter
from quorker_sim.world.phrases import format_duration
from quorker_sim.world.text import Tag, client, clipped, fill, job_id, tagged, token
from quorker_sim.world.violation import Reference, subjects_of

UNCOMMITTED: Final = "Not committed"
ABANDONED: Final = "Abandoned"  # by its caller, before its commit
GRANTS: Final = {
    "job": "{name} is leased to {worker} with {token}.",
    "fetch": "{worker} fetches {name} with {token}.",
    "lock": "{worker} gets the lock on {name} with {token}.",
}
EARLY_GRANT: Final = "{name} is leased to {worker} with {token}, {time} before its delay has passed."
ANSWERS: Final = {"acknowledged": ", and so acknowledged", "unknown": ", but its caller never learns that"}
"""Tells what the caller of a committed enqueue hears, by the `fate` of its order."""
PREFETCH: Final = "{worker} prefetches {name} with {token}."
UNFIT: Final = "{worker} gives {name} back, because the job does not fit its code: {why}."
TAKEOVER: Final = "{worker} takes over the lock on {name} with {token}."
GIVEN_BACK: Final = ("job", "release")
ACCEPTED: Final = {
    ("job", "failure"): ("{name} fails on {worker}.", "warn"),
    GIVEN_BACK: ("{worker} gives {name} back, so it must run again.", "warn"),
    ("fetch", "acknowledgement"): ("{worker} acknowledges {name}.", "ok"),
    ("fetch", "requeue"): ("{worker} requeues {name}.", "warn"),
    ("fetch", "renewal"): ("{worker} renews its fetch of {name}.", ""),
    ("lock", "renewal"): ("{worker} renews the lock on {name}.", ""),
    ("lock", "release"): ("{worker} releases the lock on {name}.", ""),
}
"""Tells the reports that the store accepts."""
JOB_ENDINGS: Final = {
    Ending.EXPIRED: "The lease of {worker} has expired, so {name} must run again.",
    Ending.SESSION_ENDED: "The lease of {worker} has ended with its session, so {name} must run again.",
    Ending.NOT_RENEWED: "The fetch of {worker} has reached the invisibility timeout, so {name} is requeued.",
    Ending.TAKEN_BACK: "{name} is taken from {worker}: {reason}.",
}
BEFORE_THE_START: Final = {
    Ending.EXPIRED: "The lease of {worker} has expired before it began {name}, so the job is enqueued again.",
    Ending.SESSION_ENDED: "The session of {worker} has ended before it began {name}, so the job is enqueued again.",
}
"""Tells the end of a lease whose grant no process has used."""
UNUSED: Final = "{worker} gives {name} back without having begun it."
LAST_ENDINGS: Final = {
    Ending.EXPIRED: "The lease of {worker} has expired, so it loses {name}.",
    Ending.SESSION_ENDED: "The lease of {worker} has ended with its session, so it loses {name}.",
}
"""Tells the end of a lease after which the job does not run again."""
GIVEN_UP: Final = ("Failed", "Deleted", "Quarantined")
LOCK_ENDINGS: Final = {
    Ending.EXPIRED: "The session of {worker} has expired, so it loses the lock on {name}.",
    Ending.SESSION_ENDED: "The session of {worker} has ended, so it loses the lock on {name}.",
    Ending.NOT_RENEWED: "The lock of {worker} on {name} expires.",
}


class SentenceFields(TypedDict, total=False):
    """Lists the fields of a `Sentence` that most sentences leave out."""

    is_minor: bool
    subject: str
    about: frozenset[Reference]
    concerns: frozenset[str]
    is_write: bool


class Say(Protocol):
    """Adds a `Sentence` to the story."""

    def __call__(self, text: str, tone: str = "", **fields: Unpack[SentenceFields]) -> None: ...


@dataclass(slots=True)
class ShownJob:
    """Holds what is known about one job. `entry` created it, and is None before its commit.
    `worker`, `token` and `lease` belong to its latest start. If a faulty store accepts the report
    of an earlier start, `worker` and `token` are those of that report."""

    name: str
    id: str = ""
    entry: Entry | None = None
    state: str = UNCOMMITTED
    deliveries: int = 0
    worker: int = 0
    token: int = 0
    lease: Lease | None = None

    @property
    def session(self) -> int:
        """Return the session that holds the job now, or 0."""
        return self.lease.session if self.lease and self.lease.to_ns is None else 0


class JobBoard:
    """Keeps a row for each job. Enqueued jobs are named in the order in which clients asked for
    them, so a job has the same name on both engines, even if only one commits an earlier job."""

    def __init__(self, facts: Facts, ledger: Ledger, say: Say) -> None:
        self.rows: list[ShownJob] = []
        self.by_id: dict[str, ShownJob] = {}
        self.ordered: dict[bytes, ShownJob | None] = {}  # by the arguments of the job; None for a probe
        self.names = Names()
        self.begun: set[int] = set()  # the tokens with which a process has begun its work
        self.tells_all = False  # A failure may be about a probe, an option or any state.
        self.is_finished = False  # whether the run has ended, so that no further answer arrives
        self._facts = facts
        self._ledger = ledger
        self._say = say
        self.tasks = TaskWords(facts, ledger)
        self._unnamed = deque[bytes]()  # the next orders
        self._lost_locks: set[str] = set()  # those that their last holder did not release

    def token(self, token: int) -> int:
        """Return the small number that stands for a token."""
        return self.names.tokens.setdefault(token, len(self.names.tokens) + 1)

    def name(self, job_id: str) -> str:
        """Return the letter of a job, even if no entry has created it."""
        if job_id not in self.names.jobs:
            self.names.jobs[job_id] = self._new_row().name
        return self.names.jobs[job_id]

    def add_orders(self, last: bytes | None = None) -> None:
        """Add the jobs that clients have asked for, up to the job with the arguments `last`."""
        orders = self._facts.orders
        while len(self.ordered) < len(orders) and last not in self.ordered:
            self._unnamed = self._unnamed or deque(islice(orders, len(self.ordered), None))
            arguments = self._unnamed.popleft()
            is_probe = any(orders[arguments].ids is ids for ids in self._facts.probes)
            self.ordered[arguments] = None if is_probe and not self.tells_all else self._new_row()

    def abandon(self, orders: Iterable[bytes | str]) -> None:
        """Tell that the caller of these jobs has died, unless they are committed."""
        self.add_orders()
        rows = (self.ordered.get(each) for each in orders if isinstance(each, bytes))
        for row in (each for each in rows if each and each.state == UNCOMMITTED):
            row.state = ABANDONED
            words = (
                "The caller of job {} dies without an answer, so nobody sends the job again. "
                "It will never exist, unless a leader still commits what was sent."
            )
            self._say(fill(words, row.name), "warn")

    def _new_row(self) -> ShownJob:
        self.rows.append(ShownJob(job_letter(len(self.rows))))
        return self.rows[-1]

    def follow(self, changes: Changes) -> None:
        for slots in changes.slots:
            if slots.reason:
                self._say(without_job(slots), "warn")
        for job in changes.jobs:
            if job.id not in self.by_id:
                self._on_created(job, changes.committed.entry)
        for lease, report in changes.reports:
            self._on_report(lease, report, self.tasks.failure_of(changes, lease.token))
        for lease in changes.lost:
            self._on_lost(lease)
        for job in changes.jobs:
            if job.id in self.by_id:
                self._on_changed(self.by_id[job.id], job)
        for lease in changes.granted:
            self._on_granted(lease)
        for job, words in self.tasks.further_calls(changes):
            if job.id in self.by_id:
                self._tell_of(job, words, "warn")

    def subject_of(self, lease: Lease) -> str:
        """Return the `subject` of the sentences about a lease."""
        return lease.what if lease.kind == "lock" else f"job {self.names.job(lease.subject)}"

    def tell(
        self,
        lease: Lease,
        words: str,
        tone: str = "",
        *,
        is_minor: bool = False,
        sender: int = 0,
        **values: str,
    ) -> None:
        """Fill in the words about a lease and say them, unless the lease is of a probe. They name
        the worker of the session `sender`, or else the holder."""
        is_lock = lease.kind == "lock"
        if is_lock or lease.subject in self.by_id:
            self.token(lease.token)  # Tokens are numbered in the order of their first sentences.
            name = tagged(Tag.LOCK, lease.subject) if is_lock else job_id(lease.subject)
            worker = client(self._ledger.worker(sender or lease.session))
            self._say(
                fill(
                    words, name=name, worker=worker, token=token(lease.token), reason=lease.reason, **values
                ),
                tone,
                is_minor=is_minor and not self.tells_all,
                subject=self.subject_of(lease),
                about=lease.about,
            )

    def _on_created(self, job: Job, entry: Entry) -> None:
        if (arguments := name_of(job.spec)) in self._facts.orders:
            self.add_orders(arguments)
            row = self.ordered[arguments]
        else:
            row = self._new_row()
        if row is None:
            self._facts.probes.append([job.id])  # After a restore, no oracle fills in the ids.
            return
        fate = self._fate_of(arguments)
        how = ANSWERS.get(fate, "")
        tone = "warn" if fate == "unknown" and not self.tells_all else ""
        if row.id:
            how = fill(", as a second copy of {}", job_id(row.id))
            tone = "bad"
            row = self._new_row()
        self.by_id[job.id] = row
        self.names.jobs[job.id] = row.name
        row.id = job.id
        row.entry = entry
        where = "" if self._facts.is_deployment else fill(" at index {}", entry.index)
        words = fill("is committed{}{}", where, how)
        if self.tells_all:
            options = clipped(format_fields(job.spec._replace(args=b"", retry=None, headers=())))
            index = tagged(Tag.ENTRY, entry.index, "entry ")
            words = fill("is created in {}{} ({})", index, how if tone else "", options)
        self._tell_of(job, self.tasks.slot_of(job) or words, tone, call=self.tasks.call_of(job))

    def _fate_of(self, arguments: bytes) -> str:
        """Return the `fate` of an order, or "" for a job that no call has asked for."""
        order = self._facts.orders.get(arguments)
        if order is None:
            return ""
        return "unknown" if order.fate == "asked" and self.is_finished else order.fate

    def _tell_of(self, job: Job, words: str, tone: str = "", *, call: str = "") -> None:
        name = self.names.jobs[job.id]
        about = subjects_of(job=job.id, key=keys_in(job.spec) if self.tells_all else ())
        self._say(
            fill("{}{} {}.", job_id(job.id), call, words),
            tone,
            subject=f"job {name}",
            about=about,
        )

    def _on_changed(self, row: ShownJob, job: Job) -> None:
        is_plain = job.deliveries > row.deliveries or (row.state, job.state) == (UNCOMMITTED, "Enqueued")
        if job.state == "Succeeded" != row.state:
            self._tell_of(job, "has succeeded", "ok")
        elif job.state in GIVEN_UP and job.state != row.state:
            words = fill("ends in the state {}{}", job.state, self.tasks.why_ended(job))
            self._tell_of(job, words, "warn")
        elif self.tells_all and job.state and job.state != row.state and not is_plain:
            self._tell_of(job, f"is now {job.state}")
        row.state = job.state
        row.deliveries = job.deliveries

    def _on_granted(self, lease: Lease) -> None:
        if lease.subject in self._lost_locks:
            self._lost_locks.remove(lease.subject)
            self.tell(lease, TAKEOVER)
        elif (
            self.tells_all
            and lease.kind == "job"
            and self._ledger.store.leases[lease.token].kind is LeaseKind.PREFETCHED
        ):
            self.tell(lease, PREFETCH)
        elif lease.early_ns and not self.tells_all:
            self.tell(lease, EARLY_GRANT, "warn", time=format_duration(lease.early_ns))
        else:
            self.tell(lease, GRANTS[lease.kind])
        if row := self.by_id.get(lease.subject):
            row.lease = lease
        self._show_holder(lease)

    def _show_holder(self, lease: Lease) -> None:
        if row := self.by_id.get(lease.subject):
            row.worker = self._ledger.worker(lease.session)
            row.token = self.token(lease.token)

    def _on_report(self, lease: Lease, report: Report, failure: str) -> None:
        what = f"the {report.what} of {'{worker}' if lease.kind == 'lock' else '{name}'}"
        is_over = lease.to_ns is not None and lease.to_ns <= report.at_ns
        tell = partial(self.tell, lease, sender=report.session)
        if report.refusal and is_over:
            words = f"The store refuses {what}: {{token}} is out of date."
            tell(words, "warn", is_minor=report.what in ("release", "requeue"))
        elif report.refusal:  # The command does not suit the lease, or another precondition fails.
            return
        elif is_over and lease.to_ns != report.at_ns:
            tell(f"The store accepts {what} with the old {{token}}.", "bad")
            self._show_holder(lease)
        elif self.tells_all and report.what == "result":
            tell("{worker} reports {name} as done.")
        elif (lease.kind, report.what) == GIVEN_BACK and lease.token in self._facts.unfit:
            tell(UNFIT, "warn", why=clipped(self._facts.unfit[lease.token]))
        elif (lease.kind, report.what) == GIVEN_BACK and self._is_unused(lease):
            tell(UNUSED, "warn")
        elif failure:
            tell("{name} fails on {worker}{failure}.", "warn", failure=failure)
        elif (lease.kind, report.what) in ACCEPTED:
            words, tone = ACCEPTED[lease.kind, report.what]
            tell(words, tone, is_minor=report.what == "renewal")

    def _on_lost(self, lease: Lease) -> None:
        if lease.kind == "lock":
            self._lost_locks.add(lease.subject)
        if lease.ending and self.tells_all and lease.kind != "lock":  # A store with a bug may not requeue it.
            reason = ": {reason}" if lease.reason else ""
            self.tell(lease, f"{{worker}} loses {{name}} in the store ({lease.ending}{reason}).")
        elif lease.ending:
            words = self._endings_of(lease)[lease.ending]
            self.tell(lease, words, "warn")

    def _endings_of(self, lease: Lease) -> dict[Ending, str]:
        """Only a job that has run, and that the store has not given up, must run again."""
        if lease.kind == "lock":
            return LOCK_ENDINGS
        job = self._ledger.jobs.get(lease.subject)
        if job and job.state in GIVEN_UP:
            return JOB_ENDINGS | LAST_ENDINGS
        if self._is_unused(lease):
            return JOB_ENDINGS | BEFORE_THE_START
        return JOB_ENDINGS

    def _is_unused(self, lease: Lease) -> bool:
        return lease.kind == "job" and lease.token not in self.begun
