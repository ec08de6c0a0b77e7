"""A store and the reference model with the same entries. Tests can change what the store says."""

import re
from dataclasses import replace

import pytest

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import decode_entry, encode_entry, encode_group
from quorker_core.jobs.commands.bounds import FIRST_LEVEL
from quorker_core.jobs.commands.outcome import Notice
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.store import JobStore
from quorker_sim.oracles.model.reference_model import ReferenceModel
from quorker_sim.oracles.store_invariants import check_store
from quorker_sim.world.violation import Violation, plain_name

RETRY = c.RetryPolicy(attempts=1, delays_ms=(20,))


class Pair:
    def __init__(self, level=NEWEST):
        self.noted = []
        self.store, self.model = JobStore(level=level), ReferenceModel(self.noted.append)
        if level > FIRST_LEVEL:
            self.model.on_raise(0, level)
        self.lt = 0
        self._seq = 0

    def do(self, *commands, session=0, tamper=lambda _: None):
        """Applies one entry. Returns the value of its last command."""
        numbered = [(self._next(), c.encode(command)) for command in commands]
        outcome = self.replay(session, numbered, tamper)
        return outcome.replies[-1][2][1] if outcome.replies else None

    def replay(self, session, numbered, tamper=lambda _: None):
        data = encode_entry(self.lt, self.lt, [encode_group(session, 0, numbered)])
        index = self.store.applied_index + 1
        outcome = self.store.apply(index, data)
        tamper(outcome)
        self.model.on_entry(index, decode_entry(data), outcome)
        return outcome

    def _next(self):
        self._seq += 1
        return self._seq

    def worker(self, slots):
        session = int(self.do(c.OpenSession("worker", 60_000)))
        self.do(c.Subscribe(("default",), slots), session=session)
        return session

    def jobs(self, count, **fields):
        return tuple(self.do(c.EnqueueJobs(tuple([c.NewJob("t", retry=RETRY, **fields)] * count))))

    def failed_jobs(self, count, queue="default"):
        ids = self.jobs(count, queue=queue)
        self.do(c.FetchJobs((queue,), count), session=self.do(c.OpenSession("failing", 60_000)))
        self.do(*[c.FailJob(job_id, self.token(job_id), "Error", "why", "", final=True) for job_id in ids])
        return ids

    def set_limits(self, **limits):
        self.do(c.SetLimits(replace(self.store.limits, **limits).values()))

    def raise_level(self, level):
        self.store.raise_level(self.store.applied_index + 1, level)
        self.model.on_raise(self.store.applied_index, level)

    def token(self, job_id):
        return self.store.jobs[job_id].token

    def complete(self, job_id):
        """The holder completes the job."""
        token = self.token(job_id)
        return self.do(c.CompleteJob(job_id, token), session=self.store.leases[token].session)


class RestartingPair(Pair):
    """Compares the whole state after each entry, and restarts the store after every second one."""

    def replay(self, session, numbered, tamper=lambda _: None):
        outcome = super().replay(session, numbered, tamper)
        assert outcome.faults == []
        self.model.compare(self.store)
        restored = JobStore.restore(self.store.snapshot().chunks())
        check_store(self.store, restored)
        if self.store.applied_index % 2:
            self.store = restored
        return outcome


@pytest.fixture
def pair():
    return Pair()


def rejects(act, about="", promise="witness [C1]"):
    with pytest.raises(Violation, match=f"^{re.escape(plain_name(promise))}: .*{re.escape(about)}") as raised:
        act()
    assert raised.value.subjects


def says(reply):
    """Replace the last reply, to test that the model notices."""

    def change(outcome):
        session, seq, _ = outcome.replies[-1]
        outcome.replies[-1] = (session, seq, reply)

    return change


def grants(job_id, session=7, token=1 << 40):
    """Add a grant of this job, to test that the model notices."""
    grant = c.JobGrant(job_id, token, "default", "t", b"", 1, 0, 0, 1)
    return lambda outcome: outcome.notices.append(Notice(session, "job", grant))


def says_nothing(outcome):
    outcome.notices.clear()
