"""The oracles of the job store reject logs that break a promise, and accept their lawful twins."""

import re

import pytest

from quorker_core.jobs.commands.batch import encode_entry, encode_group
from quorker_core.jobs.commands.catalogue import (
    CompleteJob,
    EnqueueBatch,
    EnqueueJobs,
    ExpireJob,
    ExpireSessions,
    KeepAlive,
    OpenSession,
    SetJobState,
    encode,
)
from quorker_core.jobs.commands.new_job import JobGrant, NewJob
from quorker_core.jobs.commands.outcome import ApplyResult, Notice
from quorker_core.jobs.store import JobStore
from quorker_core.raft.effects import Persist
from quorker_core.raft.messages import Entry
from quorker_sim.oracles.applied_entries import JobOracles, Order
from quorker_sim.oracles.raft_checks import Oracles
from quorker_sim.world.units import MS
from quorker_sim.world.violation import Violation, plain_name


class Log:
    """Entries that member 1 applies at once. Times are in ms of true time."""

    def __init__(self):
        self.raft = Oracles({})
        self.jobs = JobOracles(self.raft, rate_ppm_max=100_000)
        self.store = JobStore()
        self.now_ms = self.lt = self.wt = 0
        self._seq = 0

    def apply(self, *commands, session=0, tamper=lambda _: None):
        """Applies one entry of new commands. Returns the value of the last one."""
        numbered = []
        for command in commands:
            self._seq += 1
            numbered.append((self._seq, encode(command)))
        data = encode_entry(self.lt, self.wt, [encode_group(session, 0, numbered)])
        entry = Entry(2, self.raft.commit_index + 1, data)
        outcome = self.store.apply(entry.index, data)
        tamper(outcome)
        self.jobs.on_made(Persist(1, entries=(entry,)), self.now_ms * MS)
        self.raft.committed.append(entry)
        self.jobs.on_applied(1, entry.index, outcome)
        return outcome.replies[-1][2][1] if outcome.replies else None

    def order(self, payload, fate="asked", **fields):
        self.jobs.orders[payload] = Order(fate)
        return NewJob("task", payload, **fields)


@pytest.fixture
def log():
    return Log()


def rejects(oracle, act):
    with pytest.raises(Violation, match=f"^{re.escape(plain_name(oracle))}: "):
        act()


# ---------------------------------------------------------------------- the log


def test_oracle_rejects_a_job_that_no_client_enqueued(log):
    log.apply(EnqueueJobs((log.order(b"a"),)))
    rejects("no job from nowhere", lambda: log.apply(EnqueueJobs((NewJob("task", b"?"),))))


def test_oracle_rejects_a_reply_with_the_sequence_number_of_another_command(log):
    def misname(outcome):
        outcome.replies[0] = (0, 7, (0, None))

    rejects("answers in order", lambda: log.apply(CompleteJob("J1", 1), tamper=misname))


def test_oracle_rejects_a_log_entry_that_cannot_be_decoded(log):
    rejects(
        "entries make sense", lambda: log.apply(tamper=lambda outcome: outcome.faults.append("what is this?"))
    )


def test_log_time_that_runs_faster_than_any_clock_is_rejected(log):
    log.apply()
    log.now_ms, log.lt = 1_000, 1_102
    log.apply()
    log.now_ms, log.lt = 2_000, 2_300
    rejects("log time is slow enough [T1]", log.apply)


@pytest.mark.parametrize("name", ["lt", "wt"])
def test_oracle_rejects_log_entries_whose_time_goes_back(log, name):
    setattr(log, name, 100)
    log.now_ms = 200
    log.apply()
    setattr(log, name, 99)
    rejects("time goes on [T1]", log.apply)


def test_oracle_rejects_reporting_a_session_as_ended_before_the_log_has_ended_it(log):
    session = log.apply(OpenSession("c", 1_000))
    rejects(
        "told ends are true", lambda: log.jobs.reported_ends.on_reported("n1", session, "it is unknown here")
    )
    log.now_ms = log.lt = 1_000
    log.apply(ExpireSessions((session,)))
    log.jobs.reported_ends.on_reported("n1", session, "it is unknown here")


def test_oracle_rejects_a_session_that_expires_too_soon_after_its_last_acknowledged_command(log):
    """The log had renewed the lease before that command was sent."""
    session = log.apply(OpenSession("c", 1_000))
    log.apply(KeepAlive(), session=session)
    log.jobs.lease_gaps.on_sent(session, [2], 200 * MS)
    log.jobs.lease_gaps.on_reply(session, 2, (0, None))
    log.now_ms = log.lt = 1_000
    rejects("leases last [T2]", lambda: log.apply(ExpireSessions((session,))))


# ---------------------------------------------------------------------- members


def test_oracle_rejects_members_that_reply_differently_to_the_same_log_entry(log):
    log.apply(CompleteJob("J1", 9))
    other = ApplyResult(replies=[(7, 1, (0, None))])
    rejects("replicas are equal [C5]", lambda: log.jobs.on_applied(2, log.raft.commit_index, other))


def test_stores_and_snapshots_that_differ_are_rejected(log):
    one, other = JobStore(), JobStore()
    other.apply(1, encode_entry(5, 5, []))
    log.jobs.on_state(1, 8, one)
    rejects("replicas are equal [C5]", lambda: log.jobs.on_state(2, 8, other))
    log.jobs.on_snapshot(1, 8, b"one")
    rejects("replicas are equal [C5]", lambda: log.jobs.on_snapshot(2, 8, b"other"))


def test_oracle_rejects_a_store_whose_byte_count_does_not_match_its_jobs(log):
    log.store.jobs._bytes += 1
    words = 'store invariant: n1 has inconsistent records after entry 0: a restore changes "size" from 1 to 0 (in jobs);'
    with pytest.raises(Violation, match=f"^{re.escape(words)}"):
        log.jobs.check_invariants(1, log.store)


# ---------------------------------------------------------------------- the end


def store_of(*payloads):
    store = JobStore()
    jobs = tuple(NewJob("task", payload) for payload in payloads)
    if jobs:
        store.apply(2, encode_entry(1, 1, [encode_group(0, 0, [(1, encode(EnqueueJobs(jobs)))])]))
    return store


def test_acknowledged_job_that_is_lost_is_rejected(log):
    log.order(b"a", "acknowledged")
    log.jobs.scan(store_of(b"a"))
    rejects("acknowledged is not lost", lambda: log.jobs.scan(store_of()))


def test_job_that_exists_twice_is_rejected(log):
    log.order(b"a", "unknown")
    log.jobs.scan(store_of(b"a"))
    log.jobs.scan(store_of())
    rejects("applied once [C2]", lambda: log.jobs.scan(store_of(b"a", b"a")))


def test_refused_job_that_exists_is_rejected(log):
    log.order(b"a", "refused")
    log.jobs.scan(store_of())
    rejects("honest refusal [C3]", lambda: log.jobs.scan(store_of(b"a")))


def test_oracle_rejects_a_batch_of_which_only_some_jobs_exist(log):
    """One job of the batch exists, or is granted, without the others."""
    orders = [Order(), Order()]
    for order, payload in zip(orders, (b"m1", b"m2"), strict=True):
        order.batch = orders
        log.jobs.orders[payload] = order
    store = store_of(b"m1")
    orders[0].ids = list(store.jobs)
    rejects("batches are whole", lambda: log.jobs.scan(store))
    log.jobs.model = None
    grant = Notice(7, "job", JobGrant("m2", 10, "default", "task", b"m2", 1, 0, 0, 1))
    rejects("batches are whole", lambda: log.apply(tamper=lambda outcome: outcome.notices.append(grant)))


def test_oracle_lists_the_unfinished_jobs_of_a_store(log):
    assert len(log.jobs.unfinished(store_of(b"a"))) == 1
    assert log.jobs.unfinished(store_of()) == {}


def test_jobs_that_the_storage_api_moved_need_not_finish(log):
    """Jobs that wait for such jobs need not finish either."""
    (parent,) = log.apply(EnqueueJobs((log.order(b"a", "acknowledged"),)))
    (child,) = log.apply(EnqueueJobs((log.order(b"b", parent_id=parent, on="any"),)))
    log.apply(EnqueueJobs((log.order(b"c", parent_id=child, on="any"),)))
    assert len(log.jobs.unfinished(log.store)) == 3
    log.apply(ExpireJob(parent, 50))
    assert log.jobs.unfinished(log.store) == {}
    log.jobs.scan(store_of())


def test_continuations_of_a_failed_parent_need_not_finish(log):
    (parent,) = log.apply(EnqueueJobs((log.order(b"a"),)))
    waiting = tuple(
        log.order(b"%d" % n, parent_id=parent, on=on) for n, on in enumerate(("success", "deleted"))
    )
    log.apply(EnqueueJobs(waiting))
    log.apply(SetJobState(parent, "Failed", "", ()))
    assert log.jobs.unfinished(log.store) == {}


def test_callback_of_a_failed_batch_need_not_finish(log):
    command = EnqueueBatch("b", (log.order(b"m"),), (log.order(b"c"),))
    _, (member,), (callback,) = log.apply(command)
    assert log.jobs.unfinished(log.store) == {member: "Enqueued", callback: "Awaiting"}
    log.apply(SetJobState(member, "Failed", "", ()))
    assert log.jobs.unfinished(log.store) == {}
