"""Checks the guarantees of durable jobs, W1 to W7.

The reference model does not know durable jobs, so it is off in these runs. Instead, a `Ledger` for
each job collects what the log has acknowledged and what workers have really done. After each entry
it is compared with what the public queries say about the job.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, field
from typing import Any, Final

import msgpack  # type: ignore[import-untyped]  # no stubs are published

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.outcome import ApplyResult, Notice, Reply
from quorker_core.jobs.commands.steps import StepRecord, step_from_wire
from quorker_core.jobs.store import JobStore
from quorker_core.jobs.tables.records import Job
from quorker_core.raft.messages import Entry
from quorker_core.replay import UNDO
from quorker_sim.oracles.checks import Oracles, Violation
from quorker_sim.oracles.job_checks import JobOracles, name_in
from quorker_sim.oracles.late_ends import Pace

DURABLE: Final = "durable"  # the name of the task
RECORDED: Final = "recorded steps stay [W1]"
ONCE: Final = "commands of a body apply once [W2]"
WOKEN: Final = "no wake-up is lost [W3]"
RECEIVED: Final = "signals are received once [W4]"
CANCELLED: Final = "cancelled jobs stop [W5]"
UNDONE: Final = "undone before the end [W6]"
MATCHED: Final = "no step after a mismatch [W7]"
_codec: Any = msgpack
_DECIDED: Final = ("done", "failed", "timed_out")
_FINISHED: Final = ("Succeeded", "Failed", "Deleted")


@dataclass(slots=True)
class Ledger:
    """Holds what is known about one durable job. A signal is a pair of its name and its value."""

    job_id: str = ""
    args: bytes = b""
    records: dict[str, StepRecord] = field(default_factory=dict[str, StepRecord])
    step_ids: dict[str, int] = field(default_factory=dict[str, int])
    to_undo: set[str] = field(default_factory=set[str])
    parked_at: tuple[str, ...] = ()
    sent: list[tuple[str, bytes]] = field(default_factory=list[tuple[str, bytes]])
    received: list[tuple[str, bytes]] = field(default_factory=list[tuple[str, bytes]])
    signal_keys: set[str] = field(default_factory=set[str])
    is_cancelled: bool = False
    stepped_after_cancel: set[str] = field(default_factory=set[str])  # branches
    state: str = ""
    seen: object = None  # the row of the job in the table of steps, at the last check
    restarts: list[c.Command] = field(default_factory=list[c.Command])  # by operators, in this entry
    was_restarted: bool = False
    has_progressed: bool = False  # It has a new record in this entry.
    was_deleted: bool = False
    was_rewound: bool = False
    version: int = 0  # of the worker that has written its first record
    is_deleted: bool = False  # by an operator, so that it has no undos

    def require(self, holds: object, oracle: str, problem: str) -> None:
        if not holds:
            raise Violation(oracle, f"{self.job_id} {problem}")


class StepOracles(JobOracles):
    """Checks a run with durable jobs. `store` has applied every entry that any member has."""

    def __init__(self, raft: Oracles, rate_ppm_max: int, pace: Pace | None, lost_max: int) -> None:
        super().__init__(raft, rate_ppm_max, pace, lost_max)
        self.model = None
        self._ledgers: defaultdict[str, Ledger] = defaultdict(Ledger)
        self._named: list[str] = []  # by the commands of this entry
        self._versions: dict[int, int] = {}  # of the durable task, by session
        self._has_lent = False  # This entry has started a job beyond its limit on purpose.
        self._ids: dict[bytes, str] = {}
        self._mismatches: dict[int, str] = {}  # places, by the token of the run

    # ------------------------------------------------------------------ what workers do

    def _ledger_of(self, grant: c.JobGrant) -> Ledger | None:
        """Return None if the run has lost its lease, so that nothing is promised about it [T4]."""
        is_promised = grant.token in self.store.leases and grant.job_id not in self._foreign
        return self._ledgers[grant.job_id] if is_promised else None

    def on_called(self, grant: c.JobGrant, place: str, digest: bytes) -> None:
        """Note whether a body calls a step with other arguments than it has recorded."""
        record = self._ledgers[grant.job_id].records.get(place)
        if record is not None and record.digest != digest:
            self._mismatches[grant.token] = place
            self._raft.note("changed code met a step record")

    def on_step(self, grant: c.JobGrant, place: str, step_id: int) -> None:
        """Check a step or an undo that a worker starts."""
        if (ledger := self._ledger_of(grant)) is None:
            return
        record, mismatch = ledger.records.get(place), self._mismatches.get(grant.token)
        ledger.require(not mismatch, MATCHED, f"starts {place}, although {mismatch} does not match")
        ledger.require(not record or record.state == "due", RECORDED, f"runs {record} again")
        ledger.require(
            ledger.step_ids.setdefault(place, step_id) == step_id, RECORDED, f"has two ids of {place}"
        )
        if place.startswith(UNDO):
            undone = place.removeprefix(UNDO)
            if undone in ledger.to_undo and undone not in ledger.records:
                self._raft.note("step without a record undone")
            ledger.to_undo.discard(undone)
            return
        ledger.to_undo.add(place)
        if ledger.is_cancelled:
            branch = place.rpartition("/")[0]
            ledger.require(branch not in ledger.stepped_after_cancel, CANCELLED, f"still starts {place}")
            ledger.stepped_after_cancel.add(branch)

    def on_outcome(self, grant: c.JobGrant, seen: StepRecord) -> None:
        """Check that a body sees only outcomes that are in the log."""
        if (ledger := self._ledger_of(grant)) is not None:
            record = ledger.records.get(seen.place)
            is_same = record and (record.state, record.value) == (seen.state, seen.value)
            oracle = RECEIVED if seen.signals else RECORDED
            ledger.require(is_same, oracle, f"sees {seen.place} {seen.state}, but the log has {record}")

    # ------------------------------------------------------------------ what the log acknowledges

    def _on_effect(self, session: int, seq: int, command: c.Command, reply: Reply, term: int) -> None:
        super()._on_effect(session, seq, command, reply, term)
        if reply[0] == 0 and isinstance(command, c.Subscribe):
            self._versions[session] = dict(command.durable).get(DURABLE, 0)
        elif reply[0] == 0:
            self._on_accepted(command, reply[1])
        elif isinstance(command, c.WriteStep) and command.token not in self.store.leases:
            self._raft.note("stale step record refused")

    def _on_notice(self, notice: Notice, term: int) -> None:
        super()._on_notice(notice, term)
        grant = notice.payload
        if isinstance(grant, c.JobGrant) and grant.steps is not None and grant.job_id not in self._foreign:
            ledger, version = self._ledgers[grant.job_id], self._versions.get(notice.session, 0)
            ledger.version = ledger.version if grant.steps.records else grant.steps.version
            is_able = version >= max(grant.steps.version, ledger.version)
            ledger.require(is_able, RECORDED, f"of version {ledger.version} goes to version {version}")
            ledger.require(not grant.is_prefetched, UNDONE, "is prefetched, so a step may never begin")

    def _on_enqueued(self, jobs: tuple[c.NewJob, ...], ids: tuple[str, ...]) -> None:
        if all(job.task != DURABLE or name_in(job.args) in self.orders for job in jobs):
            super()._on_enqueued(jobs, ids)

    def _on_accepted(self, command: c.Command, value: Any) -> None:
        self._named += _jobs_named_by(command)
        match command:
            case c.WriteStep(job_id, token, record, enclosed):
                ledger = self._ledgers[job_id]
                ledger.require(
                    token in self.store.leases, RECORDED, f"gets {record.place} from stale {token}"
                )
                if enclosed is not None and record.place not in ledger.records:
                    self._on_accepted(enclosed, reply_in(step_from_wire(value[1])))
            case c.SignalJob(job_id, name, content, unique) if value:
                ledger = self._ledgers[job_id]
                is_repeated = content and (name, content) in ledger.sent  # Empty signals all look alike.
                ledger.require(not is_repeated, ONCE, f"is sent {content!r} twice")
                if not unique or unique not in ledger.signal_keys:
                    ledger.sent.append((name, content))
                ledger.signal_keys.add(unique)
            case c.CancelJob(job_id) if value:
                ledger = self._ledgers[job_id]
                has_committed = any(each.kind == "commit" for each in ledger.records.values())
                is_certain = self._named.count(job_id) == 1 and job_id not in self._foreign
                ledger.require(not (has_committed and is_certain), CANCELLED, "is cancelled after its commit")
                ledger.is_cancelled = True
            case c.LendPlace() if value:
                self._has_lent = True
            case c.DeleteJob() | c.DeleteJobs():
                for ledger in map(self._ledgers.__getitem__, _jobs_named_by(command)):
                    ledger.is_deleted = ledger.was_deleted = True
            case c.RequeueJob(job_id) | c.RescheduleJob(job_id) | c.RestoreJob(job_id) if value:
                self._ledgers[job_id].restarts.append(command)
            case c.EndRun(job_id, how="park"):
                self._ledgers[job_id].parked_at = command.waits
                if command.waits and value != "Awaiting":
                    self._raft.note("wait ended before its job parked")
            case _:
                pass

    # ------------------------------------------------------------------ what the store says

    def _judge(self, entry: Entry, outcome: ApplyResult) -> None:
        self._named, self._has_lent = [], False
        super()._judge(entry, outcome)
        grants = [notice.payload for notice in outcome.notices if isinstance(notice.payload, c.JobGrant)]
        granted = [grant.job_id for grant in grants]
        for grant in () if self._has_lent else grants:
            self._check_limits(grant.token)
        changed = [
            job_id for job_id, now in self.store.steps.items() if now is not self._ledgers[job_id].seen
        ]
        for job_id in dict.fromkeys([*self._named, *outcome.finished, *granted, *changed]):
            job, ledger = self.store.jobs.get(job_id), self._ledgers[job_id]
            ledger.job_id, ledger.seen = job_id, self.store.steps.get(job_id)
            if job is None or job.spec.task != DURABLE or job_id in self._foreign:
                continue
            first = self._ids.setdefault(job.spec.args, job.id)
            ledger.require(first == job.id, ONCE, f"is a second copy of {first}")
            self._check_records(ledger, job)
            self._check_signals(ledger)
            self._check_state(ledger, job)
            ledger.state, ledger.is_deleted = job.state, False

    def _check_limits(self, token: int) -> None:
        """Check the concurrency limits of a job that this entry has started, as the model would."""
        store, leases = self.store, self.store.leases
        rules = store.jobs[leases[token].job_id].spec.start if token in leases else None
        if rules is None:
            return
        earlier = [each for each in leases.values() if each.token < token]
        by_key = store.run_rules.effective("limit", rules.key).concurrency or rules.limit
        by_tenant = store.run_rules.effective("tenant", rules.tenant).concurrency
        for name, limit, count in (
            (rules.key, by_key, sum(each.limit_key == rules.key for each in earlier)),
            (rules.tenant, by_tenant, sum(each.tenant == rules.tenant for each in earlier)),
        ):
            if name and 0 < limit <= count:
                raise Violation(
                    "within its limit [J21]", f"{leases[token].job_id} starts beside {count} jobs of {name}"
                )

    def durable_jobs(self) -> list[Job]:
        """Return the durable jobs, except those that the storage API has moved."""
        jobs = self.store.jobs.values()
        return [job for job in jobs if job.spec.task == DURABLE and job.id not in self._foreign]

    def _query(self, name: str, ledger: Ledger) -> Any:
        return self.store.query(name, {"job_id": ledger.job_id})

    def _check_records(self, ledger: Ledger, job: Job) -> None:
        if ledger.args != job.spec.args:  # It is new, or has restarted.
            ledger.args, ledger.records, ledger.step_ids, ledger.to_undo = job.spec.args, {}, {}, set()
        before = ledger.records
        records = (StepRecord(*row) for row in self._query("job_steps", ledger)["rows"])
        ledger.records = {record.place: record for record in records}
        ledger.has_progressed = not ledger.records.keys() <= before.keys()
        if ledger.restarts:
            before = self._on_restarted(ledger, before)
        ledger.require(before.keys() <= ledger.records.keys(), RECORDED, "has lost a step record")
        for place, record in ledger.records.items():
            if record != before.get(place):
                self._on_changed(ledger, before.get(place), record)

    def _on_restarted(self, ledger: Ledger, before: dict[str, StepRecord]) -> dict[str, StepRecord]:
        """Check what an operator's requeue has dropped, and return the records that must stay."""
        (command, *others), ledger.restarts, ledger.was_restarted = ledger.restarts, [], True
        is_certain = not others and ledger.job_id not in self.store.outcome.finished
        if is_certain:
            kept, dropped = split_at_restart(before, ledger.state, command)
            left = [place for place in dropped if place in ledger.records]
            ledger.require(not left, RECORDED, f"keeps {left} after {command}, in the state {ledger.state}")
        else:
            kept = {place: record for place, record in before.items() if ledger.records.get(place) == record}
        is_from_step = isinstance(command, c.RequeueJob) and command.from_step
        if ledger.state in _FINISHED or is_from_step or not is_certain:
            ledger.is_cancelled, ledger.to_undo, ledger.stepped_after_cancel = False, set(), set()
            ledger.step_ids = {
                place: ledger.step_ids[place] for place in ledger.records if place in ledger.step_ids
            }
        for place, record in before.items():
            if place not in kept and (record.kind, record.state) == ("receive", "done"):
                ledger.received.remove((record.signals[0], record.value))
                ledger.was_rewound = True
        return kept

    def _on_changed(self, ledger: Ledger, old: StepRecord | None, new: StepRecord) -> None:
        if old is not None:
            ledger.require(old.state not in _DECIDED, RECORDED, f"changes {old} to {new}")
            is_same_wait = old.state == new.state == "waiting"
            ledger.require(not is_same_wait or old.due_wt == new.due_wt, WOKEN, f"restarts {new.place}")
        if new.state == "timed_out" or (new.kind, new.state) == ("sleep", "done"):
            is_due = self.store.wt >= new.due_wt or self.store.lt >= new.due_lt > 0
            ledger.require(is_due, WOKEN, f"ends {new.place} early")
        if (new.kind, new.state) == ("receive", "done"):
            ledger.received.append((new.signals[0], new.value))
        if new.kind == "commit":
            ledger.to_undo.clear()
        if new.kind in ("job", "all") and new.state in _DECIDED:
            self._check_awaited(ledger, new, (old or new).jobs)

    def _check_awaited(self, ledger: Ledger, record: StepRecord, job_ids: tuple[str, ...]) -> None:
        """Check that a wait for jobs has ended with them, and tells how they ended."""
        if record.state == "timed_out" or ledger.was_restarted or any(map(self._was_moved, job_ids)):
            return
        states = [self.store.jobs.state_of(job_id) for job_id in job_ids]
        ledger.require(
            {*states} <= {None, *_FINISHED}, WOKEN, f"ends {record.place} while it waits for {states}"
        )
        if record.kind == "job":
            told = _codec.unpackb(record.value)[0]
            is_true = told in _FINISHED and states[0] in (None, told)
            is_true &= (record.state == "done") == (told == "Succeeded")
            ledger.require(
                is_true, WOKEN, f"is told at {record.place} that {job_ids[0]} is {told!r}, not {states[0]}"
            )

    def _check_signals(self, ledger: Ledger) -> None:
        unread = [(row["name"], row["value"]) for row in self._query("job_signals", ledger)["rows"]]
        for name in sorted({name for name, _ in (*ledger.sent, *ledger.received, *unread)}):
            sent, taken, left = (
                [value for of, value in signals if of == name]
                for signals in (ledger.sent, ledger.received, unread)
            )
            is_in_order = sorted(sent[: len(taken)]) == sorted(taken) and sent[len(taken) :] == left
            if ledger.was_rewound:  # Returned signals have the order of their records.
                is_in_order = sorted(sent) == sorted(taken + left)
            ledger.require(is_in_order, RECEIVED, f"was sent {sent}, has received {taken}, and lists {left}")

    def _check_state(self, ledger: Ledger, job: Job) -> None:
        if job.is_parked:
            ledger.require(not job.token, WOKEN, "holds a lease while it waits")
            names = {signal[0] for signal in ledger.sent if signal not in ledger.received}
            for record in map(ledger.records.__getitem__, ledger.parked_at):
                is_open = record.state == "waiting" and names.isdisjoint(record.signals)
                ledger.require(is_open, WOKEN, f"still waits, although {record.place} is over")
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
        if ledger.is_deleted:
            ledger.to_undo.clear()
        if job.state in ("Failed", "Deleted"):
            ledger.require(
                not ledger.to_undo, UNDONE, f"is {job.state} without undoing {sorted(ledger.to_undo)}"
            )
        if job.state == "Deleted" != ledger.state and ledger.is_cancelled and not ledger.is_deleted:
            children = [child for each in ledger.records.values() for child in each.children]
            ledger.require(not any(map(self._has_never_ended, children)), UNDONE, "ends before its children")

    def _has_never_ended(self, job_id: str) -> bool:
        return self.store.jobs.state_of(job_id) not in (None, *_FINISHED) and not self._was_moved(job_id)

    def _was_moved(self, job_id: str) -> bool:
        """Return whether an operator or the storage API may have changed how a job has ended."""
        ledger = self._ledgers[job_id]
        return ledger.was_restarted or ledger.was_deleted or bool(ledger.restarts) or job_id in self._foreign

    def unfinished(self, store: JobStore) -> list[str]:
        """Return the jobs that still have to run. Quarantined durable jobs must end too."""
        durable = [f"{job.id} {job.state}" for job in self.durable_jobs() if job.state == "Quarantined"]
        return durable or super().unfinished(store)


def _jobs_named_by(command: c.Command) -> tuple[str, ...]:
    return getattr(command, "job_ids", (getattr(command, "job_id", ""),))


def split_at_restart(
    records: dict[str, StepRecord], state: str, command: c.Command
) -> tuple[dict[str, StepRecord], list[str]]:
    """Return the records that must stay when an operator restarts a job in this state, and the
    places of those that must go. Failed records may do either."""
    places, count = [*records], len(records)
    if isinstance(command, c.RestoreJob):
        return records, []
    if isinstance(command, c.RequeueJob) and command.from_step:
        count = places.index(command.from_step) if command.from_step in records else count
    elif state in ("Succeeded", "Deleted"):
        count = 0
    elif state == "Failed" and any(place.startswith(UNDO) for place in places):
        count = max((at + 1 for at, place in enumerate(places) if records[place].kind == "commit"), default=0)
    elif state in ("Failed", "Quarantined"):
        return {
            place: each for place, each in records.items() if each.state not in ("failed", "timed_out")
        }, []
    return {place: records[place] for place in places[:count]}, places[count:]


def reply_in(record: StepRecord) -> Any:
    """Return the value with which the store answered the command of a record, or None."""
    return _codec.unpackb(record.value)[1] if record.state == "done" else None
