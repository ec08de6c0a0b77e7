"""Many sleeping jobs cost no work, and many signals cost no memory.

`make large-store` sets QUORKER_TEST_STEPS to run these tests with 100,000 of each.
"""

import os

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.store import JobStore
from tests.support.lone_store import LoneStore

AT_ONCE = 100
ROUNDS = int(os.environ.get("QUORKER_TEST_STEPS", "600")) // AT_ONCE
HOUR_MS = 3_600_000


def store_with_a_worker():
    lone = LoneStore(careful=False)
    lone.do(c.Subscribe(("default",), AT_ONCE, durable=(("task", 1),)), lone.open(ttl_ms=24 * HOUR_MS))
    return lone


def do_all(lone, commands):
    replies = lone.entry(*[(0, command) for command in commands])
    assert {reply[0] for reply in replies} == {0}
    return [value for _, value in replies]


def test_sleeping_jobs_hold_no_slot_cause_no_log_entries_and_all_wake_after_a_restore():
    lone, sleep = store_with_a_worker(), c.StepRecord("sleep#1", "sleep", delay_ms=12 * HOUR_MS)
    for _ in range(ROUNDS):
        lone.enqueue(*[c.NewJob("task")] * AT_ONCE)
        grants = lone.take_grants()
        assert len(grants) == AT_ONCE
        do_all(lone, [c.WriteStep(each.job_id, each.token, sleep) for each in grants])
        do_all(lone, [c.EndRun(each.job_id, each.token, "park", (sleep.place,)) for each in grants])
    assert not lone.store.leases
    assert [lone.pass_time(HOUR_MS) for _ in range(11)] == [0] * 11

    lone.store = JobStore.restore(lone.store.snapshot().chunks())
    assert lone.pass_time(HOUR_MS - 1) == 0
    lone.pass_time(1)
    woken = []
    while grants := lone.take_grants():
        woken += [each.job_id for each in grants]
        do_all(lone, [c.CompleteJob(each.job_id, each.token) for each in grants])
    assert len(woken) == len(set(woken)) == ROUNDS * AT_ONCE


def test_job_that_keeps_restarting_itself_receives_each_signal_once_in_bounded_memory():
    lone, each_run = store_with_a_worker(), 10
    (job_id,) = lone.enqueue()
    receives = [c.StepRecord(f"receive#{number}", "receive", signals=("go",)) for number in range(each_run)]
    sent, received, sizes = [b"%08d" % number for number in range(ROUNDS * AT_ONCE)], [], []
    for first in range(0, len(sent), AT_ONCE):
        assert all(
            do_all(lone, [c.SignalJob(job_id, "go", value) for value in sent[first : first + AT_ONCE]])
        )
        for _ in range(AT_ONCE // each_run):
            token = lone.take_grant().token
            replies = do_all(lone, [c.WriteStep(job_id, token, record) for record in receives])
            received += [c.step_from_wire(row).value for _, row in replies]
            lone.do(c.EndRun(job_id, token, "restart"))
        sizes.append(lone.store.state_bytes)
    assert received == sent
    assert max(sizes) == sizes[3], "the job's list of earlier states is full by then"
