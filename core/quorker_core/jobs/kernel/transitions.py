"""Creates jobs and changes their states. Every such change goes through this module.

The caller decides whether a change is wanted, and handles the job's lease and its queue entries.
Functions take many jobs at once, because a worker is granted and completes many at once.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from itertools import repeat
from operator import attrgetter
from typing import Final

from quorker_core import self_checks
from quorker_core.frozen import new_tuple
from quorker_core.jobs.commands.new_job import NewJob, RetentionByEnd
from quorker_core.jobs.kernel.clocks import due_data
from quorker_core.jobs.kernel.state import Kernel
from quorker_core.jobs.records.jobs import Job, StateData, StateRecord, States, spec_size, state_size
from quorker_core.jobs.records.lifecycle import (
    DELETED,
    ENDED,
    ENQUEUED,
    FAILED,
    FINAL,
    NO_STATE,
    SCHEDULED,
    SUCCEEDED,
    TRANSITIONS,
    is_legal,
)

KEEP: Final = -1
"""As the new value of a count, this leaves the count unchanged."""
_ID: Final = attrgetter("id")
_NO_TOKENS: Final = repeat(0)
_NO_RESULTS: Final = repeat(None)


def create(
    kernel: Kernel,
    ids: Sequence[str],
    specs: Sequence[NewJob],
    name: str = NO_STATE,
    data: StateData = (),
    due_wt: int = 0,
    *,
    is_named: bool = False,
) -> list[Job]:
    """Create jobs in the state `name`, or without a state, and return them. Enqueued jobs also get
    their queue entries.

    The jobs must have the same queue, priority and start options. `is_named` says that a caller
    chose their ids.
    """
    wt = kernel.wt
    weights = kernel.jobs.weights
    record = StateRecord(name, "", wt, data, kernel.applied_index) if name else None
    states = (record,) if record else ()
    size = weights.job + (state_size(weights, record) if record else 0)
    orders = kernel.next_orders(len(ids), 2 if name == ENQUEUED else 1)
    blank = Job(
        id="", spec=specs[0], created=0, created_wt=wt, current=record, states=states, order=0, due_wt=due_wt
    )
    jobs: list[Job] = []
    for job_id, spec, order in zip(ids, specs, orders, strict=True):
        job = blank.copy()
        job.id = job_id
        job.spec = spec
        job.size = size + spec_size(weights, spec)
        job.created = job.order = order
        jobs.append(job)
    kernel.jobs.add(jobs, is_named=is_named)
    kernel.made_in += [specs[0].queue] * len(jobs)
    if name == ENQUEUED:
        kernel.next_order()  # Each queue entry uses the `order` value after that of its job.
        kernel.queues.add_new(jobs)
    return jobs


def enter(
    kernel: Kernel,
    job: Job,
    name: str,
    reason: str = "",
    data: StateData = (),
    *,
    due_wt: int = 0,
    failures: int = KEEP,
    lost: int = KEEP,
) -> Job:
    """Take one job to a state, as `enter_all` does, and return the changed job."""
    orders = [kernel.next_order()]
    return enter_all(
        kernel, [job], name, reason, [data], orders, due_wt=due_wt, failures=failures, lost=lost
    )[0]


def requeue(kernel: Kernel, job: Job, reason: str, *, failures: int = KEEP, lost: int = KEEP) -> Job:
    """Enqueue a job at the tail of its queue."""
    job = enter(kernel, job, ENQUEUED, reason, failures=failures, lost=lost)
    kernel.append_to_queue(kernel.queue_of(job), job.spec.priority, job.id)
    return job


def postpone(
    kernel: Kernel, job: Job, reason: str, delay_ms: int, data: StateData = (), *, failures: int = KEEP
) -> Job:
    """Schedule a job for `delay_ms` from now."""
    due_wt = kernel.wt + delay_ms
    data = due_data(kernel, due_wt, delay_ms) + data
    return enter(kernel, job, SCHEDULED, reason, data, due_wt=due_wt, failures=failures)


def enter_all(
    kernel: Kernel,
    jobs: Sequence[Job],
    name: str,
    reason: str,
    data: Iterable[StateData],
    orders: Iterable[int],
    *,
    tokens: Iterable[int] = _NO_TOKENS,
    results: Iterable[bytes | None] = _NO_RESULTS,
    due_wt: int = 0,
    failures: int = KEEP,
    lost: int = KEEP,
) -> list[Job]:
    """Move jobs to the state `name`, which must be a legal transition for each, and return the
    changed jobs.

    `data`, `orders`, `tokens` and `results` have one item for each job. The jobs' data may differ
    only in numbers. A job that is given a token counts one more delivery.
    """
    has_ended = name in ENDED
    states_max = kernel.limits.history_max
    record_size = 0
    wt = kernel.wt
    log_index = kernel.applied_index
    change = kernel.jobs.change
    changed: list[Job] = []
    for job, own_data, order, token, result in zip(jobs, data, orders, tokens, results, strict=False):
        before = job.current.name if job.current else NO_STATE
        assert (before, name) in TRANSITIONS or is_legal(before, name), f"{before} cannot become {name}"
        assert not self_checks.ON or job.token not in kernel.leases, (
            "a lease ends before its job changes its state"
        )
        assert not self_checks.ON or order > job.order, "each change of state gets a later number"
        record: StateRecord = new_tuple(StateRecord, (name, reason, wt, own_data, log_index))
        record_size = record_size or state_size(kernel.jobs.weights, record)
        new = job.copy()
        new.current = record
        new.states = (*job.states, record)
        new.size = job.size + record_size
        if len(new.states) > states_max:
            new.states, new.size = _newest(kernel, new.states, new.size)
        new.order = order
        new.token = token
        new.due_wt = due_wt
        if token > 0:
            new.deliveries += 1
        new.expires_lt = expiry_of(kernel, job.spec, name) if has_ended else 0
        if failures != KEEP:
            new.failures = failures
        if lost != KEEP:
            new.lost = lost
        if result is not job.result:
            new.result = result
            new.size += len(result or b"") - len(job.result or b"")
        change(job, new)
        changed.append(new)
        if before in FINAL:
            kernel.left_counts[before] = kernel.left_counts.get(before, 0) + 1
        if has_ended or before in ENDED or job.spec.start:
            kernel.on_state_change(job, new, before, name)
    if has_ended and jobs:
        kernel.outcome.finished += map(_ID, jobs)
        kernel.ended_counts[name] = kernel.ended_counts.get(name, 0) + len(jobs)
    return changed


def with_state(kernel: Kernel, job: Job, record: StateRecord) -> tuple[States, int]:
    """Return a job's `states` with `record` appended, and the job's resulting size."""
    return _newest(kernel, (*job.states, record), job.size + state_size(kernel.jobs.weights, record))


def _newest(kernel: Kernel, states: States, size: int) -> tuple[States, int]:
    """Return the newest `history_max` states, and the job's size without the older ones."""
    surplus = max(0, len(states) - kernel.limits.history_max)
    return states[surplus:], size - sum(state_size(kernel.jobs.weights, old) for old in states[:surplus])


def expiry_of(kernel: Kernel, spec: NewJob, name: str) -> int:
    """Return the log time at which a job that enters a state now is removed, or 0 for never."""
    if name == SUCCEEDED:
        default_ms = kernel.limits.succeeded_ttl_ms
    elif name == DELETED:
        default_ms = kernel.limits.deleted_ttl_ms
    elif name == FAILED:
        default_ms = kernel.limits.failed_ttl_ms
    else:
        return 0
    own_ms = own_ttl_ms(spec.retention_ms, name) if spec.retention_ms else 0
    keep_ms = kernel.keep_ms(spec, name, own_ms, default_ms)
    return 0 if keep_ms is None else kernel.lt + keep_ms or 1


def own_ttl_ms(retention: int | RetentionByEnd, name: str) -> int:
    """Return the retention that a job has set for the final state `name`, or 0 if it has set none.
    A retention that is a single number does not apply to failed jobs."""
    if isinstance(retention, int):
        return 0 if name == FAILED else retention
    return {SUCCEEDED: retention.succeeded_ms, DELETED: retention.deleted_ms}.get(name, retention.failed_ms)


def add_record(kernel: Kernel, job: Job, record: StateRecord) -> Job:
    """Add a record to a job's states without changing its current state."""
    states, size = with_state(kernel, job, record)
    new = replace(job, states=states, size=size)
    kernel.jobs.change(job, new)
    return new


def replace_call(kernel: Kernel, job: Job, call: NewJob) -> Job:
    """Give a job the arguments and headers of `call`. The caller checks the capacity."""
    spec = job.spec._replace(args=call.args, headers=call.headers)
    weights = kernel.jobs.weights
    new = replace(job, spec=spec, size=job.size + spec_size(weights, spec) - spec_size(weights, job.spec))
    kernel.jobs.change(job, new)
    return new


def forget_records(kernel: Kernel, job: Job, count: int) -> Job:
    """Remove the last `count` records from a job's states."""
    size = job.size - sum(state_size(kernel.jobs.weights, old) for old in job.states[-count:])
    new = replace(job, states=job.states[:-count], size=size)
    kernel.jobs.change(job, new)
    return new
