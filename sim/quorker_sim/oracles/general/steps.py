"""Checks the step records, signals and waits of durable jobs, as the log shows them.

A `JobLedger` for each job collects what the log has acknowledged. After each entry it is compared
with what the public queries say about the job. `workloads/an_app/workflows.py` checks what bodies
see.
"""

from collections import Counter
from collections.abc import Callable, Container
from dataclasses import dataclass, field
from typing import Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.outcome import ApplyResult
from quorker_core.jobs.records.jobs import Job, number_of
from quorker_core.jobs.steps.commands import KEEPS_CHILDREN, StepRecord, step_from_wire
from quorker_core.jobs.steps.table import DurableJob
from quorker_core.jobs.store import JobStore
from quorker_core.packing import Decoded, unpackb
from quorker_core.replay import RECEIVE_AGAIN, UNDO, branch_of
from quorker_sim.cluster.stories.words import format_record
from quorker_sim.oracles.general.calls import Accepted, enqueued_by
from quorker_sim.world.violation import Violation

RECORDED: Final = "recorded steps stay [W1]"
WOKEN: Final = "no wake-up is lost [W3]"
RECEIVED: Final = "signals are received once [W4]"
CANCELLED: Final = "cancelled jobs stop [W5]"
UNDONE: Final = "undone before the end [W6]"
_DECIDED: Final = ("done", "failed", "timed_out")
_FINISHED: Final = ("Succeeded", "Failed", "Deleted")


@dataclass(slots=True)
class JobLedger:
    """Holds what is known about one job. A signal is a pair of its name and its value."""

    job_id: str
    # This is false if part of the job's life is unknown, as after a restore or a move to disk.
    is_complete: bool
    records: dict[str, StepRecord] = field(default_factory=dict[str, StepRecord])
    parked_at: tuple[str, ...] = ()
    sent: list[tuple[str, bytes]] = field(default_factory=list[tuple[str, bytes]])
    received: list[tuple[str, bytes]] = field(default_factory=list[tuple[str, bytes]])
    signal_keys: set[str] = field(default_factory=set[str])
    # The key of each signal whose sender may correct it after a skip, or else "".
    correctable: dict[tuple[str, bytes], list[str]] = field(
        default_factory=dict[tuple[str, bytes], list[str]]
    )
    is_cancelled: bool = False
    state: str = ""
    seen: DurableJob | None = None  # the row of the job in the table of steps, at the last check
    ended_by: str = ""  # the `how` of the job's `EndRun` command in this log entry, if any
    restarts: list[c.Command] = field(default_factory=list[c.Command])  # the requeues in this entry
    awaited: list[str] = field(default_factory=list[str])  # signals whose waits began in this entry
    has_progressed: bool = False  # true if this log entry gave the job a new step record
    was_restarted: bool = False
    was_deleted: bool = False
    # True if several requeues in one entry made signals unread again, so that their order is
    # unknown.
    is_out_of_order: bool = False
    version: int = 0  # the version of the worker that wrote its first record
    version_min: int = 0  # the version that the job had when it last restarted itself

    def require(self, holds: object, oracle: str, problem: str) -> None:
        if not holds:
            raise Violation(oracle, f"job {self.job_id} {problem}", job=self.job_id)


class StepRecords:
    """Checks the step records of durable jobs. `store` must have applied each log entry before the
    entry is passed to this class. Nothing is promised about `foreign` jobs, which the storage API
    has changed."""

    def __init__(self, store: JobStore, foreign: Container[str], note: Callable[[str], None]) -> None:
        self.store = store
        self._foreign = foreign
        self._note = note
        self._first_token = store.first_future_token
        self._ledgers: dict[str, JobLedger] = {}
        self._named: list[str] = []  # the jobs that the commands of this entry name
        self._new_waits: list[tuple[str, str]] = []  # the job and the place of each skip in this entry
        self._orphans: dict[str, list[str]] = {}  # the children of deleted jobs, until they are checked
        self._parents: dict[str, str] = {}  # the durable job that created each child
        self._shared: dict[str, int] = {}  # the entry in which a second caller enqueued a child
        self._tokens = {*store.leases}  # as they were before this entry
        self._level = store.level  # as it was before this entry

    def on_entry(self, accepted: Accepted, outcome: ApplyResult) -> None:
        self._named = []
        self._new_waits = []
        for command, value in accepted:
            if isinstance(command, c.SignalJob) and value and not command.unique:
                self._check_listens(self._ledger(command.job_id))
            self._on_accepted(command, value)
        for job_id in (*outcome.evicted, *(record.job_id for record in outcome.records)):
            self._ledgers[job_id] = JobLedger(job_id, is_complete=False)
            self._parents.pop(job_id, None)
        for job_id in outcome.finished:
            self._check_spared(job_id)
        changed = [job_id for job_id, row in self.store.steps.items() if row is not self._ledger(job_id).seen]
        for job_id in dict.fromkeys([*self._named, *outcome.finished, *changed]):
            self._check(self._ledger(job_id))
        while self._orphans and not self.store.unresolved:
            self._check_orphans(*self._orphans.popitem())
        for notice in outcome.notices:
            if isinstance(notice.payload, c.JobGrant) and notice.session in self.store.sessions:
                self._check_version(notice.payload, self.store.sessions[notice.session].versions)
        self._tokens = {*self.store.leases}
        self._level = self.store.level

    def shared_children(self) -> list[tuple[str, str]]:
        """Return each child that a second caller has got, with the durable job that created it."""
        return [(child, self._parents[child]) for child in self._shared if child in self._parents]

    def _ledger(self, job_id: str) -> JobLedger:
        if job_id not in self._ledgers:
            self._ledgers[job_id] = JobLedger(job_id, number_of(job_id) >= self._first_token)
        return self._ledgers[job_id]

    # ------------------------------------------------------------------ what the log acknowledges

    def _on_accepted(self, command: c.Command, value: Decoded, caller: str = "") -> None:
        self._named += _jobs_named_by(command)
        for job_id in _jobs_enqueued_by(command, value) if self.store.level >= 9 else ():
            if self._parents.get(job_id, caller) != caller:
                self._shared.setdefault(job_id, self.store.applied_index)
        match command:
            case c.WriteStep(job_id, token, record, enclosed):
                ledger = self._ledger(job_id)
                ledger.require(
                    token in self._tokens,
                    RECORDED,
                    f"records step {record.place} with the stale token {token}",
                )
                if record.kind == "receive" and record.place not in ledger.records:
                    ledger.awaited += record.signals
                    self._on_new_wait(ledger, record.place)
                if enclosed is not None and record.place not in ledger.records:
                    stored = step_from_wire(value[1])
                    self._parents |= dict.fromkeys(stored.children, job_id)
                    self._on_accepted(enclosed, reply_in(stored), job_id)
            case c.SignalJob(job_id, name, content, unique) if value:
                ledger = self._ledger(job_id)
                if not unique or unique not in ledger.signal_keys:
                    ledger.sent.append((name, content))
                    key = unique if self.store.level >= 10 else ""
                    ledger.correctable.setdefault((name, content), []).append(key)
                ledger.signal_keys.add(unique)
            case c.CancelJob(job_id) if value:
                ledger = self._ledger(job_id)
                has_committed = any(each.kind == "commit" for each in ledger.records.values())
                is_certain = self._named.count(job_id) == 1 and job_id not in self._foreign
                ledger.require(not (has_committed and is_certain), CANCELLED, "is cancelled after its commit")
                ledger.is_cancelled = True
                if ledger.records:
                    self._note("job with step records cancelled")
            case c.DeleteJob() | c.DeleteJobs():
                for ledger in map(self._ledger, _jobs_named_by(command)):
                    ledger.was_deleted = True
            case c.RequeueJob(job_id) | c.RescheduleJob(job_id) | c.RestoreJob(job_id) if value:
                self._ledger(job_id).restarts.append(command)
                self._ledger(job_id).version_min = 0
            case c.EndRun(job_id, how=how):
                ledger = self._ledger(job_id)
                ledger.parked_at = command.waits
                ledger.ended_by = how
                if how == "restart":
                    ledger.version_min = ledger.version
                if command.waits:
                    self._note("job parked" if value == "Awaiting" else "wait ended before its job parked")
            case _:
                pass

    def _on_new_wait(self, ledger: JobLedger, place: str) -> None:
        """If the worker says that it has skipped a signal, expect that the next signal with the
        same key is delivered."""
        branch = branch_of(place)
        if not place.startswith(branch + RECEIVE_AGAIN) or not any(map(any, ledger.correctable.values())):
            return
        records = self.store.steps.of(ledger.job_id).records
        if place not in records or ledger.restarts or self._new_waits.count((ledger.job_id, place)):
            ledger.is_complete = False  # This entry has dropped or repeated the wait.
            return
        self._new_waits.append((ledger.job_id, place))
        earlier = [*records.values()][: [*records].index(place)]
        waits = [each for each in earlier if each.kind == "receive" and branch_of(each.place) == branch]
        keys = ledger.correctable.get((waits[-1].signals[0], waits[-1].value), []) if waits else []
        if len(keys) > 1:
            ledger.is_complete = False  # The value does not say which signal it was.
        elif keys and keys[0]:
            ledger.signal_keys.discard(keys.pop())
            self._note("signal with a key skipped")

    def _check_listens(self, ledger: JobLedger) -> None:
        """Check that a job which accepts a signal had not finished or begun to undo its steps."""
        if ledger.seen and not ledger.restarts and ledger.job_id not in self._foreign:
            progress = ledger.seen.progress
            # A finished child comes back when its parent is restored.
            is_deaf = progress.closing or (progress.is_finished and ledger.state != "Deleted")
            ledger.require(not is_deaf, RECEIVED, "accepts a signal that it can never receive")

    def _check_version(self, grant: c.JobGrant, versions: dict[str, int]) -> None:
        if grant.steps is not None and grant.job_id not in self._foreign:
            ledger = self._ledger(grant.job_id)
            version = versions.get(grant.task, 0)
            ledger.version = ledger.version if grant.steps.records else grant.steps.version
            needed = max(grant.steps.version, ledger.version, ledger.version_min)
            ledger.require(version >= needed, RECORDED, f"of version {needed} goes to version {version}")
            if ledger.records:
                self._note("job with step records ran again")

    # ------------------------------------------------------------------ what the store says

    def _check(self, ledger: JobLedger) -> None:
        job = self.store.jobs.get(ledger.job_id)
        ledger.seen = self.store.steps.get(ledger.job_id)
        if job is not None and ledger.is_complete and job.id not in self._foreign:
            if ledger.seen or ledger.records or ledger.sent:
                self._check_records(ledger)
                self._check_signals(ledger)
                self._check_state(ledger, job)
                self._note_orphans(ledger, job)
            else:
                ledger.was_restarted |= bool(ledger.restarts)
                ledger.is_cancelled = False
            ledger.state = job.state
        ledger.restarts = []
        ledger.awaited = []
        ledger.ended_by = ""

    def _query(self, name: str, ledger: JobLedger) -> Decoded:
        return self.store.query(name, {"job_id": ledger.job_id})

    def _check_records(self, ledger: JobLedger) -> None:
        before = ledger.records
        page = self._query("job_steps", ledger)
        records = [StepRecord(*row) for row in page["rows"]]
        ledger.records = {record.place: record for record in records}
        has_commit = any(record.kind == "commit" for record in records)
        ledger.require(page["committed"] == has_commit, CANCELLED, "is wrong about whether it has committed")
        ledger.has_progressed = not ledger.records.keys() <= before.keys()
        if ledger.ended_by == "restart" and not ledger.records:
            self._note_last_signals(ledger, before)
            before = {}
        if ledger.restarts:
            before = self._on_restarted(ledger, before)
        ledger.require(before.keys() <= ledger.records.keys(), RECORDED, "has lost a step record")
        for place, record in ledger.records.items():
            if record != before.get(place):
                self._on_changed(ledger, before.get(place), record)

    def _unread(self, ledger: JobLedger) -> list[tuple[str, bytes]]:
        return [(row["name"], row["value"]) for row in self._query("job_signals", ledger)["rows"]]

    def _note_last_signals(self, ledger: JobLedger, before: dict[str, StepRecord]) -> None:
        """Count as received one missing signal for each wait of a job that has restarted itself.
        No query can show what a wait received in the entry that drops its record."""
        waits = [each for each in before.values() if (each.kind, each.state) == ("receive", "waiting")]
        names = [*(each.signals[0] for each in waits), *ledger.awaited]
        missing = Counter(ledger.sent) - Counter([*ledger.received, *self._unread(ledger)])
        for signal in missing.elements():
            if signal[0] in names:
                names.remove(signal[0])
                ledger.received.append(signal)

    def _on_restarted(self, ledger: JobLedger, before: dict[str, StepRecord]) -> dict[str, StepRecord]:
        """Check what an operator's requeue has dropped, and return the step records that must
        stay."""
        command, *others = ledger.restarts
        ledger.was_restarted = True
        is_certain = not others and ledger.job_id not in self.store.outcome.finished
        if is_certain:
            kept, dropped = split_at_restart(before, ledger.state, command)
            left = [place for place in dropped if place in ledger.records]
            ledger.require(
                not left,
                RECORDED,
                f"keeps {format_record(left)} after {format_record(command)}, in the state {ledger.state}",
            )
        else:
            kept = {place: record for place, record in before.items() if ledger.records.get(place) == record}
        is_from_step = isinstance(command, c.RequeueJob) and command.from_step
        if ledger.state in _FINISHED or is_from_step or not is_certain:
            ledger.is_cancelled = False
        dropped_records = (each for place, each in before.items() if place not in kept)
        returned = [
            (each.signals[0], each.value)
            for each in dropped_records
            if (each.kind, each.state) == ("receive", "done")
        ]
        unread = [*ledger.sent]
        for signal in ledger.received:
            unread.remove(signal)
        for signal in returned:
            ledger.received.remove(signal)
        ledger.sent = [*ledger.received, *returned, *unread]
        ledger.is_out_of_order |= bool(returned and others)
        return kept

    def _is_due(self, record: StepRecord) -> bool:
        return self.store.wt >= record.due_wt or self.store.lt >= record.due_lt > 0

    def _on_changed(self, ledger: JobLedger, old: StepRecord | None, new: StepRecord) -> None:
        if old is not None:
            ledger.require(
                old.state not in _DECIDED, RECORDED, f"changes {format_record(old)} to {format_record(new)}"
            )
            is_same_wait = old.state == new.state == "waiting"
            # A step can become due and fail its next try within one entry.
            is_next_try = old.kind == "step" and new.tries > old.tries and self._is_due(old)
            is_kept = old.due_wt == new.due_wt
            ledger.require(
                not is_same_wait or is_next_try or is_kept, WOKEN, f"restarts the wait of step {new.place}"
            )
        if new.state == "timed_out" or (new.kind, new.state) == ("sleep", "done"):
            ledger.require(self._is_due(new), WOKEN, f"ends the wait of step {new.place} early")
        if (new.kind, new.state) == ("receive", "done"):
            ledger.received.append((new.signals[0], new.value))
            self._note("signal received")
        if new.place.startswith(UNDO):
            self._note("step undone")
        if (new.kind, new.state) == ("any", "done"):
            self._check_ready(ledger, new)
        if new.kind in ("job", "all", "cancel") and new.state in _DECIDED:
            self._check_awaited(ledger, new, (old or new).jobs)

    def _check_ready(self, ledger: JobLedger, record: StepRecord) -> None:
        """Check a wait for the first of several jobs or signals: the one that the record names must
        really have finished or arrived."""
        at: int = unpackb(record.value)
        name = (*record.jobs, *record.signals)[at]
        if at < len(record.jobs):
            is_ready = self.store.jobs.state_of(name) in (None, *_FINISHED) or self._was_moved(name)
        else:
            is_ready = any(each == name for each, _ in ledger.sent)
        ledger.require(is_ready, WOKEN, f"is told at step {record.place} that {name} is ready")

    def _check_awaited(self, ledger: JobLedger, record: StepRecord, job_ids: tuple[str, ...]) -> None:
        """Check that a wait for jobs ended only after all of them had finished. For a single job,
        also check the recorded final state."""
        if record.state == "timed_out" or ledger.was_restarted or any(map(self._was_moved, job_ids)):
            return
        states = [self.store.jobs.state_of(job_id) for job_id in job_ids]
        ledger.require(
            {*states} <= {None, *_FINISHED},
            WOKEN,
            f"ends {record.place} while it waits for {format_record(states)}",
        )
        if record.kind == "job":
            told = unpackb(record.value)[0]
            # A job keeps its children until it ends. Other jobs may be gone before the wait begins.
            is_child = any(job_ids[0] in each.children for each in ledger.records.values())
            is_gone = not told and not is_child and states[0] is None
            is_true = is_gone or (told in _FINISHED and states[0] in (None, told))
            is_true &= (record.state == "done") == (told == "Succeeded")
            ledger.require(
                is_true,
                WOKEN,
                f"is told at step {record.place} that {job_ids[0]} is {format_record(told)}, not {states[0]}",
            )

    def _check_signals(self, ledger: JobLedger) -> None:
        unread = self._unread(ledger)
        for name in sorted({name for name, _ in (*ledger.sent, *ledger.received, *unread)}):
            sent, taken, left = (
                [value for of, value in signals if of == name]
                for signals in (ledger.sent, ledger.received, unread)
            )
            is_in_order = sorted(sent[: len(taken)]) == sorted(taken) and sent[len(taken) :] == left
            if ledger.is_out_of_order:
                is_in_order = sorted(sent) == sorted(taken + left)
            ledger.require(
                is_in_order,
                RECEIVED,
                f"was sent {format_record(sent)}, has received {format_record(taken)}, and lists {format_record(left)}",
            )

    def _check_state(self, ledger: JobLedger, job: Job) -> None:
        if job.is_parked:
            ledger.require(not job.token, WOKEN, "holds a lease while it waits")
            names = {signal[0] for signal in ledger.sent if signal not in ledger.received}
            for record in map(ledger.records.__getitem__, ledger.parked_at):
                is_open = record.state == "waiting" and names.isdisjoint(record.signals)
                ledger.require(
                    is_open, WOKEN, f"still waits, although the wait of step {record.place} is over"
                )
        ledger.require(
            not ledger.is_cancelled or job.state != "Succeeded", CANCELLED, "succeeds after a cancel"
        )
        if (
            job.token
            and ledger.has_progressed
            and job.current
            and job.current.log_index < self.store.applied_index
        ):
            ledger.require(not job.failures and not job.lost, RECORDED, "does not get its attempts back")
        if job.state == "Failed" != ledger.state and ledger.records and not ledger.restarts:
            ledger.require(ledger.ended_by == "closed", UNDONE, "fails without a run for its undos")

    def _note_orphans(self, ledger: JobLedger, job: Job) -> None:
        """Note the children that must end because an operator has deleted their parent."""
        if job.state != "Deleted" or ledger.restarts:
            self._orphans.pop(job.id, None)
        elif job.current and job.current.reason == "deleted by hand" and ledger.state not in _FINISHED:
            children: list[str] = []
            for record in (each for each in ledger.records.values() if not each.place.startswith(UNDO)):
                children = [] if record.kind == "commit" else [*children, *record.children]
            has_ended_before = ledger.ended_by or self.store.outcome.finished.count(job.id) > 1
            is_certain = not has_ended_before and self._level >= 6 and KEEPS_CHILDREN not in ledger.records
            self._orphans[job.id] = children if is_certain else []

    def _check_orphans(self, job_id: str, children: list[str]) -> None:
        for child in filter(None, map(self.store.jobs.get, children)):
            progress = self.store.steps.of(child.id).progress
            is_spared = progress.committed or child.spec.parent_id == job_id or self._was_moved(child.id)
            is_ending = child.state in _FINISHED or progress.closing
            if not is_ending and self._is_needed_by_others(child.id):
                self._note("shared child outlived its parent")
                continue
            self._ledger(job_id).require(
                is_ending or is_spared, UNDONE, f"is deleted, but leaves its child {child.id}"
            )
            self._ledger(child.id).was_deleted = True  # A restore of the parent brings it back.

    def _is_needed_by_others(self, job_id: str) -> bool:
        """Return whether a job is a shared child, or one waits for it through chains and
        batches."""
        needed = set[str]()
        references = {*self._shared}
        while references - needed:
            needed |= references
            jobs = [
                job
                for job in self.store.jobs.values()
                if {job.id, c.BATCH_REFERENCE + job.spec.batch_id} & needed
            ]
            references = {each for job in jobs for each in (job.id, job.spec.parent_id)}
        return job_id in needed

    def _check_spared(self, job_id: str) -> None:
        """Check that a job has not ended with its parent after another caller had enqueued it."""
        job = self.store.jobs.get(job_id)
        index = self.store.applied_index
        if job and job.current and self._shared.get(job_id, index) < index and job_id in self._parents:
            ends_with_parent = job.current.reason.endswith(f" with job {self._parents[job_id]}")
            problem = f"is {job.current.reason}, although another caller has enqueued it too"
            self._ledger(job_id).require(not ends_with_parent, UNDONE, problem)

    def _was_moved(self, job_id: str) -> bool:
        """Return whether an operator or the storage API may have changed how a job has ended."""
        ledger = self._ledger(job_id)
        return ledger.was_restarted or ledger.was_deleted or bool(ledger.restarts) or job_id in self._foreign


def _jobs_named_by(command: c.Command) -> tuple[str, ...]:
    return getattr(command, "job_ids", (getattr(command, "job_id", ""),))


def _jobs_enqueued_by(command: c.Command, value: Decoded) -> list[str]:
    """Return the new and the existing jobs with which the store has answered a command."""
    if isinstance(command, c.TriggerRecurring):
        return [value]
    if isinstance(command, c.AdvanceRecurring):
        return [job_id for _, _, job_id in value]
    return [job_id for _, job_id in enqueued_by(command, value)] if value else []


def split_at_restart(
    records: dict[str, StepRecord], state: str, command: c.Command
) -> tuple[dict[str, StepRecord], list[str]]:
    """Return the step records that must stay when an operator restarts a job in this state, and the
    keys of the records that must go. The record of a failed call must stay if the job has gone on
    after it. Otherwise it may stay or go."""
    places = [*records]
    count = len(records)
    if isinstance(command, c.RestoreJob):
        return records, []
    if isinstance(command, c.RequeueJob) and command.from_step:
        count = places.index(command.from_step) if command.from_step in records else count
    elif state in ("Succeeded", "Deleted"):
        count = 0
    elif state == "Failed" and any(place.startswith(UNDO) for place in places):
        count = max((at + 1 for at, place in enumerate(places) if records[place].kind == "commit"), default=0)
    elif state in ("Failed", "Quarantined"):
        failed = (place for place in places if records[place].state in ("failed", "timed_out"))
        retried = [place for place in failed if not _has_successor(place, places)]
        return {place: records[place] for place in places if place not in retried}, []
    return {place: records[place] for place in places[:count]}, places[count:]


def _has_successor(place: str, places: list[str]) -> bool:
    """Return whether a later call was recorded in the same branch of the body as this one. Undos
    and steps with a key have no order, and so neither are nor have successors."""
    branch = place.rpartition("/")[0]
    ordered = [each for each in places if "@" not in each and not each.startswith(UNDO)]
    return place in [each for each in ordered if each.rpartition("/")[0] == branch][:-1]


def reply_in(record: StepRecord) -> Decoded:
    """Return the value with which the store answered the command in a step record, or None."""
    return unpackb(record.value)[1] if record.state == "done" else None
