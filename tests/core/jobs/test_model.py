"""Random commands give the same replies, notices and states as the reference model.

Commands are repeated, and the store is restored from a snapshot at any point.
"""

from __future__ import annotations

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, precondition, rule

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import decode_entry, encode_entry, encode_group
from quorker_core.jobs.commands.bounds import UNTIL_START
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.store import JobStore
from quorker_sim.model.eviction import all_held
from quorker_sim.model.reference_model import ReferenceModel
from quorker_sim.model.state import DAY_MS, ENDED

FIRST_WT = 1_800_000_000_000
STATES = (*ENDED, "Enqueued", "Scheduled", "Processing", "Awaiting")


@st.composite
def new_jobs(draw):
    retry = c.RetryPolicy(
        draw(st.integers(0, 2)),
        draw(st.sampled_from([(0,), (1500,)])),
        on_exceed=draw(st.sampled_from(["fail", "delete"])),
    )
    return c.NewJob(
        "task",
        queue=draw(st.sampled_from(["q1", "q2"])),
        priority=draw(st.sampled_from([0, 0, 5])),
        retry=retry,
        delay_ms=draw(st.sampled_from([0, 0, 0, 1500])),
        unique_key=draw(st.sampled_from(["", "", "u"])),
        unique_ms=draw(st.sampled_from([0, 2000, UNTIL_START])),
        on=draw(st.sampled_from(["success", "failure", "any", "deleted"])),
        retention_ms=draw(st.sampled_from([0, 3000, c.RetentionByEnd(1000, 0, 3000)])),
    )


QUEUES = st.sampled_from([("q1",), ("q2", "q1"), ("q1", "q2")])
RARELY = st.sampled_from([False, False, False, True])
REPORTS = st.sampled_from(["complete", "complete", "fail", "fail", "fail in", "fatal", "release"])
RESOURCES = st.sampled_from(["r1", "r2"])


class StoreMachine(RuleBasedStateMachine):
    level = NEWEST

    def __init__(self):
        super().__init__()
        self.store, self.model = JobStore(level=self.level), ReferenceModel()
        if self.level > 3:
            self.model.on_raise(0, self.level)
        self.state = self.model.state
        self.lt = self.seq = 0
        self.last = None
        self.tokens = []  # every (job id, token) that was ever granted

    def entry(self, session, numbered):
        data = encode_entry(self.lt, FIRST_WT + self.lt, [encode_group(session, 0, numbered)])
        outcome = self.store.apply(self.store.applied_index + 1, data)
        assert outcome.faults == []
        self.model.on_entry(self.store.applied_index, decode_entry(data), outcome)
        self.tokens += [(job.id, job.token) for job in self.state.jobs.values() if job.token]
        return outcome

    def send(self, session, command):
        """Apply a command, and return its reply."""
        self.seq += 1
        outcome = self.entry(session, [(self.seq, c.encode(command))])
        ((whose, seq, reply),) = outcome.replies
        assert (whose, seq) == (session, self.seq)
        if session:
            self.last = (session, self.seq, command)
        return reply

    def a_session(self, data):
        return data.draw(st.sampled_from(sorted(self.state.sessions)))

    # --- time and restarts

    @rule(ms=st.sampled_from([1, 700, 1500, 1500, 3000, 8 * DAY_MS]))
    def time_passes(self, ms):
        self.pass_time(ms, list(self.state.sessions) if ms < 3000 else [])

    @precondition(lambda self: any(session.held for session in self.state.sessions.values()))
    @rule(data=st.data())
    def a_worker_dies(self, data):
        """Stop renewing the session of one worker, and keep renewing the others."""
        busy = [session.id for session in self.state.sessions.values() if session.held]
        dead = data.draw(st.sampled_from(busy))
        others = [session for session in self.state.sessions if session != dead]
        self.pass_time(self.state.sessions[dead].ttl, others)

    def pass_time(self, ms, alive):
        """Proposes due maintenance until nothing is overdue."""
        self.lt += ms
        for session in alive:
            self.send(session, c.KeepAlive())
        for _ in range(20):
            due = self.store.due(self.lt, FIRST_WT + self.lt)
            assert bool(due) == (self.is_due() or self.has_old_counters())
            if not due:
                return
            self.entry(0, [(0, command) for command in due])
        raise AssertionError("maintenance does not come to an end")

    def has_old_counters(self):
        return any(at <= self.lt for at in self.model.collections.expiries.values())

    def is_due(self):
        lt, wt, state = self.lt, FIRST_WT + self.lt, self.state
        return (
            any(session.expires <= lt for session in state.sessions.values())
            or any(0 < job.due_wt <= wt for job in state.jobs.values())
            or any(0 < job.expires <= lt and job.id not in all_held(state) for job in state.jobs.values())
            or any(0 < lock.expires <= lt for lock in state.locks.values())
            or any(0 < expires <= lt for _, expires in state.unique.values())
        )

    @rule()
    def restart(self):
        before = self.store.digest()
        self.store = JobStore.restore(self.store.snapshot().chunks())
        assert self.store.digest() == before

    @precondition(lambda self: self.last is not None)
    @rule()
    def repeat(self):
        """A repeated command gets its old reply and is not applied again."""
        session, seq, command = self.last
        assert self.entry(session, [(seq, c.encode(command))]).notices == []

    # --- sessions

    @initialize(slots=st.integers(1, 3))
    def begin_with_workers(self, slots):
        for queues in (("q1", "q2"), ("q2",)):
            session = self.open_session(3600_000)
            self.send(session, c.Subscribe(queues, slots))

    @precondition(lambda self: len(self.state.sessions) < 4)
    @rule(ttl=st.sampled_from([1000, 2000, 3600_000]))
    def open_another_session(self, ttl):
        self.open_session(ttl)

    def open_session(self, ttl):
        return self.send(0, c.OpenSession("worker", ttl))[1]

    @precondition(lambda self: len(self.state.sessions) > 2)
    @rule(data=st.data())
    def close_session(self, data):
        assert self.send(self.a_session(data), c.CloseSession()) == (0, None)

    @precondition(lambda self: self.state.sessions)
    @rule(data=st.data(), queues=QUEUES, slots=st.integers(0, 2))
    def subscribe(self, data, queues, slots):
        assert self.send(self.a_session(data), c.Subscribe(queues, slots)) == (0, None)

    @precondition(lambda self: self.state.sessions)
    @rule(data=st.data(), queues=QUEUES, limit=st.integers(1, 3))
    def fetch_jobs(self, data, queues, limit):
        self.send(self.a_session(data), c.FetchJobs(queues, limit))

    @precondition(lambda self: self.state.sessions)
    @rule(data=st.data(), count=st.integers(1, 3))
    def prefetch_jobs(self, data, count):
        self.send(self.a_session(data), c.PrefetchJobs(count, ("task",)))

    # --- jobs

    @rule(data=st.data(), specs=st.lists(new_jobs(), min_size=1, max_size=3))
    def enqueue(self, data, specs):
        parents = st.sampled_from(["", "", "#0", *self.state.jobs])
        jobs = tuple([spec._replace(parent_id=data.draw(parents)) for spec in specs])
        reply = self.send(0, c.EnqueueJobs(jobs))
        assert (reply[0], reply[1] == "not_found") == ((1, True) if jobs[0].parent_id == "#0" else (0, False))

    @precondition(lambda self: len(self.state.jobs) == 3)
    @rule(spec=new_jobs())
    def enqueue_after_nothing(self, spec):
        """The first job of the command is valid, but the command creates all jobs or none."""
        reply = self.send(0, c.EnqueueJobs((spec, spec._replace(parent_id="nothing"))))
        assert reply[1] == "not_found"

    @precondition(lambda self: any(job.token for job in self.state.jobs.values()))
    @rule(data=st.data(), what=REPORTS)
    def report(self, data, what):
        held = [(job.id, job.token) for job in self.state.jobs.values() if job.token]
        assert self.send_report(*data.draw(st.sampled_from(held)), what)[0] == 0

    @precondition(lambda self: self.tokens)
    @rule(data=st.data(), what=REPORTS)
    def report_late(self, data, what):
        self.send_report(*data.draw(st.sampled_from([*self.tokens[-4:], ("nothing", 1)])), what)

    def send_report(self, job_id, token, what):
        reports = {
            "complete": c.CompleteJob(job_id, token, b"42"),
            "fail": c.FailJob(job_id, token, "Error", "message", "trace"),
            "fail in": c.FailJob(job_id, token, "Error", "message", "trace", delay_ms=700),
            "fatal": c.FailJob(job_id, token, "Error", "message", "trace", True),
            "release": c.ReleaseJob(job_id, token),
        }
        return self.send(0, reports[what])

    @precondition(lambda self: self.state.jobs)
    @rule(data=st.data(), what=st.sampled_from(["delete", "requeue", "reschedule"]), guarded=RARELY)
    def by_hand(self, data, what, guarded):
        job = self.state.jobs[data.draw(st.sampled_from(sorted(self.state.jobs)))]
        was, expected = job.state, ("Failed", "Deleted", "Awaiting") if guarded else ()
        moves = {
            "delete": c.DeleteJob(job.id, expected),
            "requeue": c.RequeueJob(job.id, expected),
            "reschedule": c.RescheduleJob(job.id, None, 1500, expected),
        }
        reply = self.send(0, moves[what])
        if guarded and was not in expected:
            assert reply == (1, "wrong_state", was)

    @precondition(lambda self: self.state.jobs)
    @rule(data=st.data(), deletes=st.booleans())
    def restore(self, data, deletes):
        ids = data.draw(st.lists(st.sampled_from(sorted(self.state.jobs)), min_size=1, max_size=3))
        if deletes:
            self.send(0, c.DeleteJobs(tuple(ids)))
        for job_id in ids:
            self.send(0, c.RestoreJob(job_id))

    @rule(queue=st.sampled_from(["q1", "q2"]), paused=RARELY)
    def pause(self, queue, paused):
        self.send(0, c.SetQueuePaused(queue, paused))

    # --- locks

    @precondition(lambda self: self.state.sessions)
    @rule(data=st.data(), name=RESOURCES, ttl=st.sampled_from([0, 0, 1500]), wait=st.booleans())
    def acquire(self, data, name, ttl, wait):
        self.send(self.a_session(data), c.AcquireLock(name, ttl, wait))

    @precondition(lambda self: self.state.locks)
    @rule(data=st.data(), name=RESOURCES)
    def release(self, data, name):
        lock = self.state.locks.get(name)
        numbers = [] if lock is None else [lock.token, lock.ticket, *[waiter[0] for waiter in lock.waiters]]
        self.send(0, c.ReleaseLock(name, data.draw(st.sampled_from([*numbers, 1]))))

    # --- what must be equal at all times

    @invariant()
    def store_is_that_of_the_model(self):
        if self.store.applied_index:
            self.model.compare(self.store)

    @invariant()
    def jobs_are_listed_in_the_order_of_their_changes(self):
        for state in STATES:
            there = sorted((job.entered, job.id) for job in self.state.jobs.values() if job.state == state)
            page = self.store.query("jobs_by_state", {"state": state, "newest_first": False, "count": 1000})
            assert [row["id"] for row in page["rows"]] == [job_id for _, job_id in there]


class StoreMachineAtLevel3(StoreMachine):
    level = 3


StoreMachine.TestCase.settings = settings(max_examples=100, stateful_step_count=60, deadline=None)
StoreMachineAtLevel3.TestCase.settings = settings(max_examples=20, stateful_step_count=60, deadline=None)
TestJobStore = pytest.mark.slow(StoreMachine.TestCase)
TestJobStoreAtLevel3 = pytest.mark.slow(StoreMachineAtLevel3.TestCase)
