"""The kernel can be read and run without the features."""

import re
import sys
from inspect import isclass

import pytest

from quorker_core.jobs import kernel
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import encode_entry, encode_group
from quorker_core.jobs.kernel import hooks
from quorker_core.jobs.kernel.hooks import Hooks
from quorker_core.jobs.kernel.store import KernelStore
from quorker_core.jobs.levels import LEVELS
from quorker_core.jobs.store import JobStore
from quorker_core.member import machine_store


def test_job_store_implements_every_hook_of_the_kernel():
    assert methods_of(Hooks) <= vars(JobStore).keys()


def methods_of(kind):
    return {
        name
        for name, value in vars(kind).items()
        if not name.startswith("__") and (callable(value) or isinstance(value, property | classmethod))
    }


def is_in_kernel(thing):
    return thing.__module__.startswith(kernel.__name__)


def overridden_by(kind):
    """Yield `Class.method` for each method that a feature's class takes over from the kernel."""
    bases = [base for base in kind.__mro__ if is_in_kernel(base)]
    for name in methods_of(kind) - methods_of(Hooks):
        if inherited := [base for base in bases if hasattr(base, name)]:
            owner = next((base for base in inherited if name in vars(base)), inherited[0])
            yield f"{owner.__name__}.{name}"


def test_hooks_file_lists_exactly_the_methods_that_features_override():
    modules = [module for name, module in sys.modules.items() if name.startswith("quorker_core.")]
    assert machine_store in modules
    classes = {each for module in modules for each in vars(module).values() if isclass(each)}
    overridden = {name for kind in classes if not is_in_kernel(kind) for name in overridden_by(kind)}
    listed = hooks.__doc__.partition("**Overridden methods.**")[2].partition("**Fields.**")[0]
    assert {*re.findall(r"`([A-Z]\w+\.\w+)`", listed)} == overridden


def test_no_feature_replaces_a_handler_of_the_kernel():
    handlers = [each for level in LEVELS.values() for each in level.handlers.items()]
    own = {op for op, handler in handlers if is_in_kernel(handler)}
    assert {c.ReleaseDue.OP, c.Maintain.OP, c.ExpireRecords.OP} < own
    assert all(is_in_kernel(handler) for op, handler in handlers if op in own)


class Leader:
    """Drives a store as a leader does, with one worker. `said` has all replies and notices."""

    def __init__(self, store):
        self.store, self.now, self.said, self.grants = store, 1, [], []
        self.worker = self.send(c.OpenSession("worker", c.SESSION_TTL_MAX_MS))
        self.send(c.Subscribe(("default",), 3), self.worker)

    def send(self, command, session=0):
        return self.send_wire(c.encode(command), session)

    def send_wire(self, wire, session=0):
        index = self.store.applied_index + 1
        group = encode_group(session, 0, [(index, wire)])
        outcome = self.store.apply(index, encode_entry(self.now, self.now, [group]))
        ((_, _, (error, value)),) = outcome.replies
        assert (error, outcome.faults) == (0, [])
        self.said.append((outcome.replies, outcome.notices))
        self.grants += [payload for _, kind, payload in outcome.notices if kind == "job"]
        return value

    def enqueue(self, **options):
        return self.send(c.EnqueueJobs((c.NewJob("task", **options),)))[0]

    def report(self, kind, *details):
        grant = self.grants[-1]
        self.send(kind(grant.job_id, grant.token, *details), self.worker)

    def wait_until_due(self):
        """Let time pass until the store has something due, and apply that. Return the time."""
        self.now = min(each for each in self.store.next_due() if each is not None)
        assert self.store.due(self.now - 1, self.now - 1) == []
        for wire in self.store.due(self.now, self.now):
            self.send_wire(wire)
        return self.now

    def state(self, job_id):
        return self.store.jobs.state_of(job_id)

    def restart(self):
        """Continue with a new store that has loaded a snapshot."""
        saved = b"".join(self.store.snapshot().chunks())
        self.store = JobStore() if isinstance(self.store, JobStore) else KernelStore(LEVELS[min(LEVELS)])
        self.store.load_snapshot([saved], LEVELS)
        assert b"".join(self.store.snapshot().chunks()) == saved


def delayed_job_runs_when_it_is_due(leader):
    job = leader.enqueue(delay_ms=5000)
    yield
    assert leader.state(job) == "Scheduled"
    assert leader.wait_until_due() == 5001
    assert [grant.job_id for grant in leader.grants] == [job]


def failed_job_is_retried_after_a_delay(leader):
    job = leader.enqueue()
    leader.report(c.FailJob, "ValueError", "", "")
    yield
    assert leader.state(job) == "Scheduled"
    assert 1000 < leader.wait_until_due() < 600_000
    first, second = leader.grants
    assert (second.job_id, second.token > first.token) == (job, True)


def job_times_out(leader):
    job = leader.enqueue(timeout_ms=5000)
    yield
    assert leader.wait_until_due() == 5001 + leader.store.limits.timeout_grace_ms
    assert leader.state(job) == "Scheduled"
    assert [notice.payload.reason for notice in leader.said[-1][1]] == ["timeout"]
    assert not leader.store.leases


def finished_job_is_removed_after_its_retention(leader):
    job = leader.enqueue(retention_ms=5000)
    leader.report(c.CompleteJob, b"result")
    yield
    assert leader.state(job) == "Succeeded"
    assert leader.wait_until_due() == 5001
    assert job not in leader.store.jobs


def job_of_a_silent_worker_returns_to_its_queue(leader):
    job = leader.enqueue()
    yield
    assert leader.wait_until_due() == 1 + c.SESSION_TTL_MAX_MS
    assert leader.state(job) == "Enqueued"
    assert leader.store.next_due() == (None, None)


@pytest.mark.parametrize("restarts", [False, True], ids=["running", "from a snapshot"])
@pytest.mark.parametrize("level", LEVELS)
@pytest.mark.parametrize(
    "life",
    [
        delayed_job_runs_when_it_is_due,
        failed_job_is_retried_after_a_delay,
        job_times_out,
        finished_job_is_removed_after_its_retention,
        job_of_a_silent_worker_returns_to_its_queue,
    ],
)
def test_kernel_alone_is_a_complete_queue_that_acts_as_the_job_store_does(life, level, restarts):
    """Each life yields where the store may be replaced by its snapshot."""
    alone, whole = leaders = Leader(KernelStore(LEVELS[level])), Leader(JobStore(level=level))
    for leader in leaders:
        for _ in life(leader):
            if restarts:
                leader.restart()
    assert alone.said == whole.said
    assert [*alone.store.jobs.values()] == [*whole.store.jobs.values()]
