"""Plants bugs in the history, in backups, in durable jobs and in the code of the App. Ordinary
seeds of the profiles `product`, `workflows`, `history`, `store` and `steps` must find them."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import replace
from importlib import import_module
from typing import TYPE_CHECKING, Final

from quorker_core.history import limits
from quorker_core.history.archive import Archive, Copy, up_to_bytes
from quorker_core.history.backups import HistoryCopy
from quorker_core.history.database import Group, RecordScan, Removals
from quorker_core.history.ranges import Ranges
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.history import recall
from quorker_core.jobs.history.table import RetentionRule
from quorker_core.jobs.kernel import leases
from quorker_core.jobs.records.finished import Record
from quorker_core.jobs.steps import handlers as steps
from quorker_core.jobs.steps import lifecycle
from quorker_core.jobs.steps import waits as step_waits
from quorker_core.jobs.steps.commands import StepRecord
from quorker_core.jobs.steps.table import Steps
from quorker_core.jobs.tables import Tables
from quorker_core.member import membership_changes
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.operations import UseOp
from quorker_sim.cluster.cases.subjects import BuiltInApp, JobsOnCore
from quorker_sim.cluster.cases.variants import with_only_ops
from quorker_sim.oracles.general.steps import CANCELLED, RECEIVED, RECORDED, UNDONE, WOKEN
from quorker_sim.verification.mutants.cases import store_alone
from quorker_sim.verification.mutants.mutant import Argument, Original, always, around, before, bug, instead
from quorker_sim.workloads.an_app.cases import with_failed_jobs
from quorker_sim.workloads.profiles import API, HISTORY, PRODUCT, STEPS, WORKFLOWS, expand_plain
from quorker_sim.workloads.store_alone.removals.second_callers import SPARED
from quorker_sim.world.units import MS

# pyright: reportPrivateUsage=false


if TYPE_CHECKING:
    from quorker.durable.branch import Branch
    from quorker.durable.run import BodyRun, StepCall
    from quorker.retry import Retry
    from quorker.worker.worker import Worker

LOST: Final = "acknowledged is not lost"
KEPT: Final = "finished jobs are kept [D6]"
MISREAD: Final = (KEPT, "readers get what was stored", LOST)


def of_history(seed: int) -> Case[BuiltInApp]:
    return expand_plain(seed, HISTORY)


def of_workflows(seed: int) -> Case[BuiltInApp]:
    return expand_plain(seed, WORKFLOWS)


def of_product(seed: int) -> Case[BuiltInApp]:
    return expand_plain(seed, PRODUCT)


def with_bodies(seed: int) -> Case[BuiltInApp]:
    return expand_plain(seed, STEPS)


def of_api(seed: int) -> Case[BuiltInApp]:
    return expand_plain(seed, API)


def of_enqueues(seed: int) -> Case[BuiltInApp]:
    """Return a case without faults in which an App only enqueues. Some of its jobs wait for a
    child, which is rare in the profiles."""
    ops = tuple(UseOp((1_100 + 60 * at) * MS, 1, action="enqueue", draw=at) for at in range(12))
    jobs = JobsKnobs(clients=1, colocated=0, slots=4)
    return Case(BuiltInApp(voters=1, ops=ops, jobs=jobs), seed, chaos_ns=2_000 * MS, calm_ns=30_000 * MS)


def of_bodies(seed: int) -> Case[BuiltInApp]:
    """Return a case like `of_enqueues`, with durable jobs that get signals and cancels."""
    case = of_enqueues(seed)
    return with_only_ops(case, (replace(op.of(UseOp), action="workflow") for op in case.subject.ops))


def _cover_before_writing(
    archive: Archive,
    records: Sequence[Record],
    removed: Sequence[int],
    covered: Ranges,
    removals: Removals | None = None,
) -> None:
    archive.covered = covered
    archive.database.write(records, removed, covered, removals)


def _ignore_tombstones(store_copy: Original, archive: Archive, copy: Copy) -> None:
    store_copy(archive, copy._replace(records=[each for each in copy.records if not each.replaces]))


def _claim_everything(copy: Callable[..., Copy], archive: Archive, wanted: Ranges) -> Copy:
    return copy(archive, wanted)._replace(covered=wanted)


def _remove_oldest(archive: Archive, groups: Sequence[Group], max_bytes: int) -> None:
    """Remove the oldest records of these groups beyond `max_bytes`, whatever their state."""
    if (surplus := sum(group.size for group in groups) - max_bytes) > 0:
        oldest = archive.database.scan(RecordScan("number", 1000, groups=[group.id for group in groups]))
        archive.remove([hit.number for hit in up_to_bytes(oldest, surplus)], archive.covered)


def _trim_all_for_the_disk(
    archive: Archive, *_: object, routine_bytes: int = bounds.INT64_MAX, **_options: object
) -> None:
    _remove_oldest(archive, archive.database.groups(), routine_bytes)


def _trim_all_for_rules(
    archive: Archive, _lt: int, _max_bytes: int, rules: Mapping[tuple[str, str], RetentionRule], **_: object
) -> None:
    for (scope, name), rule in rules.items():
        own = [
            group for group in archive.database.groups() if rule.max_bytes and getattr(group, scope) == name
        ]
        _remove_oldest(archive, own, rule.max_bytes)


def _trim_all_for_the_limit(
    archive: Archive, _lt: int, max_bytes: int, *_: object, **_options: object
) -> None:
    _remove_oldest(archive, archive.database.groups(), max_bytes)


def _give_up_for_good(give_up: Original, archive: Archive, elsewhere: Copy) -> None:
    covered = archive.covered
    give_up(archive, elsewhere)
    archive.remove((), covered)


async def _count_memory(history: Argument, name: str, args: object) -> object:
    return history._replica.store.query(name, args)


def _one_more_attempt(policy: Original, retry: Retry) -> object:
    return policy(replace(retry, max=min(retry.max + 1, bounds.RETRIES_MAX)))


def _reverse_held(worker: Worker) -> None:
    worker._backlog.held.reverse()


def _forget_undos(run: BodyRun) -> None:
    run.to_undo.clear()
    run.records = {place: record._replace(has_undo=False) for place, record in run.records.items()}


def _forget_the_policy(run: BodyRun) -> None:
    run.code = run.code._replace(options=run.code.options._replace(children="cancel"))


def _read_backwards(read: Original, records: list[StepRecord], name: str, kind: object) -> object:
    return read(records[::-1], name, kind)


async def _do_nothing(*_: object, **_options: object) -> None: ...


# fmt: off
HISTORY_ON_DISK: Final = (
    bug("backup-loses-a-recalled-job", "A job that returns to memory during a backup is in neither of its parts.",
        instead(HistoryCopy, "watch", always(None)), oracles=(LOST,), case=of_history),
    bug("history-is-not-synced", "A snapshot replaces the log before the history is durable.",
        instead(Archive, "sync", always(None)), oracles=(KEPT, LOST), budget=60, case=of_history),
    bug("history-counts-a-failed-write", "Records that could not be written count as stored.",
        instead(Archive, "_write", _cover_before_writing), oracles=MISREAD, budget=60, case=of_history),
    bug("history-ignores-tombstones", "The record of a job that has returned to memory stays on disk.",
        around(Archive, "store", _ignore_tombstones), oracles=MISREAD, case=of_history),
    bug("history-copy-claims-too-much", "A copy claims to have the records that its source lacks.",
        around(Archive, "copy", _claim_everything), oracles=(*MISREAD, "event budget"), case=of_history),
    bug("history-hides-damage", "A damaged record is skipped, and does not become a gap.",
        instead(Archive, "uncover", always(None)), oracles=MISREAD, case=of_history),
    bug("history-recalls-an-outdated-record", "A late recall brings back an earlier run of a job.",
        instead(recall, "_may_be_replaced", always(answer=False)), oracles=(KEPT,), budget=120, case=of_history),
    bug("history-drops-a-record", "Of several jobs that leave the memory together, a member does not write the second.",
        around("quorker_transport.member.job_history.HistoryService", "add", lambda add, history, records: add(history, [*records[:1], *records[2:]])),
        oracles=MISREAD, case=of_bodies),
    bug("commands-ignore-the-history", "A requeue does not look for its job on disk.",
        instead(recall, "CHECKED_FIRST", ()), oracles=(KEPT, "jobs on disk get the same answers"), case=of_history),
    bug("full-disk-removes-failed-jobs", "A passing lack of disk space removes the oldest jobs, also failed ones.",
        before(limits, "trim", _trim_all_for_the_disk), oracles=(KEPT,), case=with_failed_jobs),
    bug("retention-rule-removes-failed-jobs", "The size limit of a queue or task also removes its failed jobs.",
        before(limits, "trim", _trim_all_for_rules), oracles=(KEPT,), case=with_failed_jobs),
    bug("history-limit-ignores-the-state", "A full history removes failed jobs while it keeps succeeded ones.",
        before(limits, "trim", _trim_all_for_the_limit), oracles=(KEPT,), case=with_failed_jobs),
    bug("history-removes-failed-jobs-silently", "A full history removes failed jobs without a finding.",
        instead(Removals, "is_reported", always(answer=False)), oracles=(KEPT,), case=with_failed_jobs),
    bug("crowded-member-hides-its-gap", "The failed jobs that a member gives up for lack of room are no gap.",
        around(limits, "give_up", _give_up_for_good), oracles=(KEPT,), case=with_failed_jobs),
    bug("member-counts-only-its-memory", "A member answers `statistics` without its history.",
        instead("quorker_transport.member.job_history.HistoryService", "_count", _count_memory),
        oracles=("jobs on disk get the same answers",), case=with_failed_jobs),
)
OF_THE_APP: Final = (
    bug("app-child-forgets-its-tenant", "A job that another job enqueues does not inherit its tenant.",
        instead("quorker.job_maker", "in_job", always(answer=False)), oracles=("tasks get what was sent",), case=of_workflows),
    bug("app-retries-once-more", "A job gets one more attempt than its `Retry` allows.",
        around("quorker.retry.Retry", "policy", _one_more_attempt), oracles=("jobs end as declared", "tasks get what was sent"),
        case=of_product),
    bug("app-result-loses-its-type", "A result is returned as plain data instead of its annotated type.",
        instead("quorker.application.App", "read_result", lambda _app, _task, value: value),
        oracles=("readers get what was stored", "tasks get what was sent", RECORDED), case=of_product),
    bug("app-ignores-expected-states", "A job is changed in any state, although its caller has named the states.",
        instead("quorker.jobs", "checked_states", always(())), oracles=("the API does what is asked",), case=of_api),
    bug("worker-ignores-timeouts", "A worker lets a task run beyond its timeout.",
        instead("quorker.worker.attempts", "timeout_seconds", always(None)), oracles=("workers keep their bounds",), case=of_product),
    bug("busy-parent-lends-its-place", "A job lends its permit under a limit while one of its subtasks works.",
        instead("quorker.client.lending._Wait", "_why_busy", always("")), oracles=("within its limit",),
        budget=40, case=of_enqueues),
    bug("parent-leaves-its-place-lent", "A job continues after a timeout while its borrower still works.",
        instead("quorker.client.lending._Wait", "_take_back", _do_nothing), oracles=("within its limit",),
        budget=40, case=of_enqueues),
    bug("prefetched-jobs-return-reversed", "A worker returns the oldest of its held jobs first.",
        before("quorker.worker.worker.Worker", "_release_held", _reverse_held), oracles=("workers keep their bounds",),
        budget=80, case=of_history),
    bug("body-skips-its-undos", "A closing run ends without calling the undos.",
        before("quorker.durable.runner", "close", _forget_undos), oracles=(UNDONE,), case=of_workflows),
    bug("body-undoes-before-its-children-end", "A closing run does not deal with the children of its job.",
        instead("quorker.durable.closing", "_end_children", _do_nothing), oracles=(UNDONE,), budget=60, case=of_workflows),
    bug("body-always-cancels-its-children", "The option `children` has no effect.",
        before("quorker.durable.runner", "close", _forget_the_policy), oracles=(UNDONE,), budget=60, case=of_workflows),
    bug("body-ignores-its-deadline", "A job continues after its deadline.",
        instead("quorker.durable.runner", "watch_deadline", _do_nothing), oracles=(UNDONE,), budget=120, case=of_workflows),
    bug("undo-gets-no-result", "An undo gets None although its step has a result.",
        instead("quorker.durable.closing", "recorded_result", _do_nothing), oracles=(UNDONE,), case=of_workflows),
    bug("step-misses-its-cancel", "`is_cancelled` stays false in a step of a cancelled job.",
        instead("quorker.durable.run.BodyRun", "_poll", always(None)), oracles=("cancelled jobs stop [W5]",),
        budget=40, case=of_bodies),
    bug("readers-get-the-oldest-value", "`job.published` returns the first value instead of the newest.",
        around("quorker.jobs", "read_published", _read_backwards), oracles=(RECORDED,), budget=60, case=of_workflows),
    bug("replay-changes-the-winner", "Steps with keys end in another order in a replay.",
        instead("quorker.durable.key_order.KeyOrder", "wait_turn", _do_nothing), oracles=(RECORDED, "jobs end as declared"),
        budget=40, case=of_workflows),
    bug("follower-drops-a-change-of-members", "A follower acknowledges a change that it has not passed on.",
        instead("quorker_transport.member.membership.Membership", "_pass_on", _do_nothing), oracles=("members change as asked",),
        budget=40, case=of_product),
    bug("removal-leaves-no-majority", "A healthy member can be removed while another one of three is down.",
        instead(membership_changes, "_has_majority", always(answer=True)), oracles=("members change as asked",), budget=40,
        case=of_product),
)
# fmt: on


# ---------------------------------------------------------------------- durable jobs


durable: Final = store_alone("steps")


def durable_clients(seed: int) -> Case[JobsOnCore]:
    """Return a case whose clients send series of signals, and cancel, delete or requeue their jobs
    at the worst moments. The store's fuzzer does that too rarely."""
    return Case(JobsOnCore(voters=1, jobs=JobsKnobs(durable_jobs=8)), seed=seed)


def _any_token_writes(held_by: Original, tables: Tables, command: object) -> object:
    if isinstance(command, c.WriteStep) and command.job_id in tables.jobs:
        return None, tables.jobs[command.job_id]
    return held_by(tables, command)


async def _send_then_record(
    write: Callable[..., Awaitable[object]], run: BodyRun, record: c.StepRecord, command: object = None
) -> object:
    if isinstance(command, c.EnqueueUnique) and run.code.is_async and run.gateway:
        await run.gateway.request(import_module("quorker.client.gateway").SubmitOne(command))
    return await write(run, record, command)


def _time_out_locally(ended: Original, branch: object, record: c.StepRecord) -> object:
    is_late = record.kind == "receive" and record.state == "waiting" and record.delay_ms is not None
    return ended(branch, record._replace(state="timed_out") if is_late else record)


def _overlook_steps(find: Callable[..., StepRecord | None], branch: Branch, *call: object) -> object:
    record = find(branch, *call)
    return (
        None
        if record and (record.kind, record.state) == ("step", "done") and not branch.run.closing
        else record
    )


async def _wait_again(
    wait: Callable[..., Awaitable[object]], waits: object, name: str, *rest: object, **named: object
) -> object:
    record = await wait(waits, name, *rest, **named)
    return await wait(waits, name, *rest, **named) if record and name.startswith("receive:") else record


def _only_if_recorded(calls_to_undo: Callable[..., list[StepCall]], run: BodyRun) -> list[StepCall]:
    return [call for call in calls_to_undo(run) if call.place in run.records]


def _take_the_newest(take: Original, table: Steps, job_id: str, name: str) -> object:
    table[job_id] = table[job_id]._replace(mailbox=table[job_id].mailbox[::-1])
    signal = take(table, job_id, name)
    table[job_id] = table[job_id]._replace(mailbox=table[job_id].mailbox[::-1])
    return signal


def _add_as_newest(add: Original, table: Steps, job_id: str, signal: object, **_: object) -> object:
    return add(table, job_id, signal)


def _divert_only(*, failures: bool) -> Original:
    def divert(original: Original, tables: Tables, job: object, failure: object = ()) -> object:
        return original(tables, job, failure) if bool(failure) == failures else ""

    return divert


DURABLE_JOBS: Final = (
    bug("stale-tokens-write-steps", "A worker that has lost its job can still write step records.",
        around(leases, "held_by", _any_token_writes), oracles=(RECORDED,), case=durable),
    bug("enqueue-and-record-are-separate", "A body sends an enqueue by itself, and again with its record.",
        around("quorker.durable.run.BodyRun", "write", _send_then_record),
        oracles=("commands of a body apply once [W2]",), case=with_bodies),
    bug("parking-ignores-ended-waits", "A job parks although its wait has just ended.",
        instead(steps, "is_still_open", always(answer=True)), oracles=(WOKEN, "store invariant"), case=durable),
    bug("waits-end-when-examined", "A sleep ends as soon as the store looks at it.",
        instead(step_waits, "is_due", lambda _, record: record.due_wt > 0), oracles=(WOKEN,), case=durable),
    bug("timeouts-are-not-recorded", "A worker decides by itself that a receive has timed out.",
        around("quorker.durable.branch.Branch", "ended", _time_out_locally), oracles=(WOKEN, RECEIVED, RECORDED),
        case=with_bodies),
    bug("replay-runs-steps-again", "A replay overlooks the records of finished steps.",
        around("quorker.durable.branch.Branch", "find", _overlook_steps), oracles=(RECORDED,), case=of_bodies),
    bug("receive-drops-a-signal", "A receive takes a signal, drops it and waits for the next one.",
        around("quorker.durable.body.TimedWaits", "wait", _wait_again), oracles=(RECEIVED,), case=of_bodies),
    bug("newest-signal-comes-first", "A receive takes the newest signal of its name.",
        around(Steps, "take_signal", _take_the_newest),
        oracles=(RECEIVED, "store invariant"), case=durable_clients),
    bug("returned-signals-come-last", "A requeue returns the received signals behind the unread ones.",
        around(Steps, "add_signal", _add_as_newest), oracles=(RECEIVED,), budget=30, case=durable_clients),
    bug("sweep-ignores-step-records", "A sweep removes the large results of steps.",
        instead("quorker.worker.large_value_sweep", "stored_record", always(StepRecord("empty"))),
        oracles=(RECORDED,), case=with_bodies),
    bug("completion-ignores-the-cancel", "A job that was cancelled during its last run succeeds.",
        around(lifecycle, "divert_end", _divert_only(failures=True)), oracles=(CANCELLED,), budget=30, case=durable_clients),
    bug("failure-skips-the-undos", "A job that fails permanently ends without a closing run.",
        around(lifecycle, "divert_end", _divert_only(failures=False)), oracles=(UNDONE,), case=durable),
    bug("delete-leaves-the-children", "The children of a deleted durable job continue.",
        instead("quorker_core.jobs.operators.control", "has_cancelled_children", always(answer=False)),
        oracles=(UNDONE,), budget=30, case=durable_clients),
    bug("shared-children-are-cancelled", "A child ends with its parent although another caller has enqueued it too.",
        instead("quorker_core.jobs.steps.callers.Callers", "on_duplicate", always(None)),
        oracles=(UNDONE, SPARED), budget=100, case=store_alone("steps")),
    bug("lost-steps-are-not-undone", "A step that lost its worker before its record is not undone.",
        around("quorker.durable.closing", "calls_to_undo", _only_if_recorded), oracles=(UNDONE,), budget=30,
        case=with_bodies),
    bug("step-arguments-are-not-compared", "A replay accepts the record of a step that had other arguments.",
        instead("quorker.durable.step_calls", "call_digest", always(b"the same")),
        oracles=("no step after a mismatch [W7]", "liveness"), budget=40, case=of_bodies),
)  # fmt: skip
