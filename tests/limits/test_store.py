"""The limits of the store's tables, with default settings. A full table takes a new row at the
cost of its first rows, refuses the next one cheaply, and survives a snapshot."""

import pytest

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.locks.handlers import WAITERS_MAX
from quorker_core.jobs.operators.audit import AUDIT_ENTRIES_MAX, AUDIT_KEPT_MS, AUDIT_KEY, ROUTINE_AUDIT_KEY
from quorker_core.jobs.records.limits import DEFAULT_LIMITS as LIMITS
from quorker_core.jobs.store import JobStore
from quorker_core.jobs.tenants.commands import RULES_MAX
from tests.support.documented_limits import counted_calls, reaches
from tests.support.lone_store import LoneStore

pytestmark = pytest.mark.slow

AT_ONCE = 500
JOB = c.NewJob("t")


@pytest.fixture
def lone():
    return LoneStore(careful=False)


def fill(lone, limit, command_of, refusal, session_of=lambda number: 0):
    """Apply `command_of(number)` for `limit` numbers, and then once more."""

    def apply(numbers):
        return lone.group(session_of(numbers[0]), 1 + numbers[0], [(1 + n, command_of(n)) for n in numbers])

    def cost_of(numbers):
        with counted_calls() as calls:
            replies = apply(numbers)
        return calls.total(), replies

    first, *middle, last = [range(start, min(start + AT_ONCE, limit)) for start in range(0, limit, AT_ONCE)]
    early_cost, replies = cost_of(first)
    for numbers in middle:
        replies += apply(numbers)
    late_cost, late_replies = cost_of(last)
    assert [reply[0] for reply in replies + late_replies] == [0] * limit
    assert late_cost / len(last) < 2 * early_cost / len(first)
    refusal_cost, ((_, reason, detail),) = cost_of([limit])
    assert (reason, str(limit) in detail) == (refusal, True)
    assert refusal_cost < early_cost
    assert JobStore.restore(lone.store.snapshot().chunks()).state_bytes == lone.store.state_bytes


def in_sessions(lone, each):
    """Return a function that gives every `each` numbers a session of their own."""
    sessions = {}
    return lambda n: sessions.get(n // each) or sessions.setdefault(n // each, lone.open(f"process-{n}"))


@reaches("Sessions (connected workers and clients)", LIMITS.max_sessions)
def test_sessions(lone):
    fill(lone, LIMITS.max_sessions, lambda n: c.OpenSession(f"process-{n}", 10_000), "too_many_sessions")


@reaches("Queues", LIMITS.max_queues)
def test_queues(lone):
    fill(lone, LIMITS.max_queues, lambda n: c.EnqueueJobs((c.NewJob("t", queue=f"q{n}"),)), "store_full")


@reaches("Recurring jobs", LIMITS.max_recurring)
def test_recurring_jobs(lone):
    fill(lone, LIMITS.max_recurring, lambda n: c.SetRecurring(f"r{n}", JOB, every_ms=60_000), "store_full")
    lone.maintain()
    lone.pass_time(60_000)
    assert len(lone.store.jobs) == LIMITS.max_recurring


@reaches("Batches", LIMITS.max_batches)
def test_batches(lone):
    fill(lone, LIMITS.max_batches, lambda n: c.EnqueueBatch(name="b", jobs=(JOB,)), "store_full")


@reaches("Rules of tenants and limits", RULES_MAX)
def test_rules(lone):
    fill(lone, RULES_MAX, lambda n: c.SetRule(("tenant", "limit")[n % 2], f"n{n}", 1), "store_full")


@reaches("Locks", LIMITS.max_locks, LIMITS.max_session_locks)
def test_locks(lone):
    fill(lone, LIMITS.max_locks, lambda n: c.AcquireLock(f"l{n}"), "store_full", in_sessions(lone, 1000))


def test_locks_of_a_session(lone):
    limit = LIMITS.max_session_locks
    fill(lone, limit, lambda n: c.AcquireLock(f"l{n}"), "too_many_locks", in_sessions(lone, 2 * limit))


@reaches("Callers that wait for one lock", WAITERS_MAX)
def test_waiters_of_a_lock(lone):
    _, token = lone.do(c.AcquireLock("l"), lone.open())
    fill(lone, WAITERS_MAX, lambda n: c.AcquireLock("l", wait=True), "too_many_locks", in_sessions(lone, 500))
    tickets = []
    for _ in range(WAITERS_MAX):
        lone.do(c.ReleaseLock("l", token))
        ((_, token, ticket),) = lone.take_locks()
        tickets.append(ticket)
    assert tickets == sorted(set(tickets))


@reaches("Audit trail", AUDIT_ENTRIES_MAX, AUDIT_ENTRIES_MAX, AUDIT_KEPT_MS // (24 * 3600 * 1000))
def test_audit_trail(lone):
    def trails():
        return [lone.store.query("list_items", {"key": key}) for key in (AUDIT_KEY, ROUTINE_AUDIT_KEY)]

    for routine in (False, True):
        lone.entry(*[(0, c.AppendAudit(str(n), routine)) for n in range(AUDIT_ENTRIES_MAX + 1)])
    lone.pass_time(AUDIT_KEPT_MS - 1)
    assert trails() == [[str(n) for n in range(AUDIT_ENTRIES_MAX, 0, -1)]] * 2
    lone.pass_time(1)
    assert trails() == [[], []]
