"""Seeded mixes of debounce, order, unique keys, expiry, tenants, limits and durable jobs."""

import os
from collections import defaultdict
from random import Random

import pytest

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.bounds import UNTIL_START
from quorker_core.jobs.debounce.table import kind_of
from quorker_core.jobs.kernel.job_table import Jobs
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.store import JobStore
from tests.support.lone_store import LoneStore
from tests.support.store_and_model import Pair

pytestmark = pytest.mark.slow

SEEDS = int(os.environ.get("QUORKER_SEEDS", "0"))  # for a longer search
DAY_MS = 24 * 3600 * 1000


def any_call(draw, number):
    """Return a job whose arguments are the number of its call."""
    rules = draw.choice(
        (
            c.StartOptions(),
            c.StartOptions("line", ordered="continue"),
            c.StartOptions("line", ordered="continue"),
            c.StartOptions("pool", 1),
        )
    )._replace(tenant=draw.choice(("", "a", "b")), within_ms=draw.choice((0, 0, 0, 60)))
    job = c.NewJob("task", b"%d" % number, unique_key=draw.choice("uuv"), start=rules)
    rules = rules._replace(debounce=True, debounce_max_ms=draw.choice((0, 50)))
    debounced = job._replace(start=rules, unique_ms=UNTIL_START, delay_ms=draw.choice((0, 30)))
    unique = job._replace(unique_ms=draw.choice((0, UNTIL_START, 100)))
    return draw.choice((debounced, debounced, debounced, unique, job._replace(unique_key="")))


class Calls(Pair):
    """Notes the acknowledged calls and the runs. The reference model checks each reply."""

    def __init__(self):
        super().__init__()
        self.by_job = defaultdict(list)
        self.runs = []

    def replay(self, session, numbered, tamper=lambda _: None):
        outcome = super().replay(session, numbered, tamper)
        self.runs += [notice.payload for notice in outcome.notices if notice.kind == "job"]
        return outcome

    def call(self, jobs):
        ids = self.do(c.EnqueueJobs(tuple(jobs)))
        for job_id, job in zip(ids, jobs, strict=True) if ids != "over_quota" else ():
            self.by_job[job_id].append(job)

    def work(self, most):
        self.lt += 10
        self.do(c.ReleaseDue())
        for lease in [*self.store.leases.values()][:most]:
            self.complete(lease.job_id)


@pytest.mark.parametrize("seed", range(SEEDS or 12))
def test_debounced_and_ordered_jobs_are_neither_lost_nor_reordered(seed):
    draw, calls = Random(seed), Calls()
    calls.do(c.SetRule("tenant", "a", concurrency=1, waiting_max=4))
    calls.worker(2)
    for step in range(0, 160, 4):
        calls.call([any_call(draw, step + each) for each in range(draw.randint(1, 4))])
        calls.work(draw.randint(0, 2))
    while calls.store.leases or calls.store.index.schedule:
        calls.work(2)
    calls.model.compare(calls.store)

    ran = {run.job_id: run.args for run in calls.runs}
    for job_id, merged in calls.by_job.items():
        assert len({kind_of(each) for each in merged}) == 1, "a job stands only for calls of its kind"
        wanted = merged[-1] if merged[0].start.debounce else merged[0]
        assert ran.get(job_id) == wanted.args or (job_id not in ran and wanted.start.within_ms)
    in_line = [calls.by_job[job_id] for job_id in ran if calls.by_job[job_id][0].start.ordered]
    served = [
        int(each.args) for merged in in_line for each in (merged if merged[0].start.debounce else merged[:1])
    ]
    assert served == sorted(served)
    assert any(len(merged) > 1 for merged in calls.by_job.values())


# A restarted store, and refusals ------------------------------------------------------------------


def any_job(draw, store):
    job = any_call(draw, draw.randrange(100))._replace(task=draw.choice(("task", "flow")))
    if job.start.ordered and draw.random() < 0.3:
        job = job._replace(start=job.start._replace(ordered="hold"))
    if store.jobs and draw.random() < 0.15:
        job = job._replace(parent_id=draw.choice([*store.jobs]), on=draw.choice(("success", "any")))
    return job._replace(retry=c.RetryPolicy(1, (5,)), retention_ms=draw.choice((0, 50)))


def any_request(draw, store):
    jobs, job_id = (any_job(draw, store), any_job(draw, store)), draw.choice([*store.jobs] or ["none"])
    change = draw.choice((c.CancelJob, c.DeleteJob, c.RequeueJob, c.RestoreJob, c.RescheduleJob))
    return draw.choice(
        (
            c.EnqueueJobs(jobs),
            c.EnqueueUnique(jobs[:1]),
            c.EnqueueBatch("batch", tuple(each._replace(parent_id="") for each in jobs), (c.NewJob("task"),)),
            change(job_id),
            change(job_id),
            c.SignalJob(job_id, "go"),
            c.SetRule(
                "tenant", draw.choice("*ab"), concurrency=draw.randint(0, 2), waiting_max=draw.randint(0, 5)
            ),
            c.Transaction((c.JobInState(job_id, ("Enqueued",)),), (c.AddToQueue("default", job_id),)),
        )
    )


def any_reports(draw, store, lease):
    """Return what the worker of a lease sends next."""
    held, place = (lease.job_id, lease.token), f"at#{draw.randrange(1000)}"
    other = draw.choice([*store.jobs])
    waits = (
        c.StepRecord(place, "sleep", delay_ms=10),
        c.StepRecord(place, "sleep", delay_ms=10),
        c.StepRecord(place, "receive", signals=("go",), delay_ms=40),
        c.StepRecord(place, "job", jobs=(other,), delay_ms=40),
    )
    of_any_job = (
        [c.CompleteJob(*held)],
        [c.FailJob(*held, "Error", "why", "")],
        [c.ReleaseJob(*held, draw.choice((0, 5)))],
        [c.LendPlace(*held, each) for each in store.jobs],
    )
    of_durable_job = (
        *([c.WriteStep(*held, wait), c.EndRun(*held, "park", (place,))] for wait in waits),
        [c.WriteStep(*held, c.StepRecord(place, "command"), c.EnqueueJobs((any_job(draw, store),)))],
        [c.EndRun(*held, "restart"), c.EndRun(*held, "closed")],
    )
    return draw.choice(of_any_job + (of_durable_job if lease.job_id in store.steps else ()))


def apply_any_commands(draw, lone, entries):
    lone.do(c.Subscribe(("default",), 3, durable=(("flow", 1),)), lone.open(ttl_ms=DAY_MS))
    for _ in range(entries):
        commands = [any_request(draw, lone.store)]
        for lease in lone.store.leases.values():
            commands += any_reports(draw, lone.store, lease)
        lone.advance(10)
        lone.entry(*[(0, each) for each in (*commands, c.ReleaseDue(), c.ExpireRecords())])


def watch_changes_and_refusals(monkeypatch, watched):
    """Let the store fail if a rule subtracts a job that is not the stored one, or if a refused
    command has changed it."""
    change, perform, wrong = Jobs.change, JobStore.perform, []

    def checked_change(jobs, old, new):
        wrong.extend([] if jobs[old.id] == old else [f"{old} is not the stored job"])
        change(jobs, old, new)

    def checked_perform(store, seq, wire):
        before = store is watched and store.digest()
        reply = perform(store, seq, wire)
        if before and reply[0] and store.digest() != before:
            wrong.append(f"{wire} has changed the store, and was refused: {reply}")
        return reply

    monkeypatch.setattr(Jobs, "change", checked_change)
    monkeypatch.setattr(JobStore, "perform", checked_perform)
    return wrong


@pytest.mark.parametrize("seed", range(SEEDS or 3))
def test_restarted_store_behaves_like_the_original_and_refusals_change_nothing(monkeypatch, seed):
    draw = Random(seed)
    lone = LoneStore(draw.choice((StoreLimits(max_jobs=14), StoreLimits(max_state_bytes=20_000))))
    wrong = watch_changes_and_refusals(monkeypatch, lone.store)
    apply_any_commands(draw, lone, 60)
    assert wrong == []
    assert lone.take_grants()
