"""Every reply has the fields and the types that its class declares."""

from collections.abc import Mapping, Sequence
from typing import Any, Literal, Union, get_args, get_origin, get_type_hints

import msgpack
import pytest

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.queries import rows
from quorker_core.jobs.queries.catalogue import QUERIES
from quorker_core.jobs.queries.form import REQUIRED
from quorker_core.jobs.queries.rows import JobPage, JobSummaryRow, LeaseRow, ReplyRow
from tests.support.drawn_logs import busy_store, drawn_store
from tests.support.lone_store import LoneStore, declare


def questions(store):
    """Yield each query that needs only names which this store has, with its arguments."""
    for job in store.jobs.values():
        rules = job.spec.start or c.StartOptions()
        known = {
            **dict.fromkeys(("job_id", "awaited_id"), job.id),
            **dict.fromkeys(("key", "resource", "id"), rules.key or "busy"),
            **dict.fromkeys(("token", "ticket", "session"), job.token or 1),
            "job_ids": [job.id],
            "state": job.state or "Failed",
            "task": job.spec.task,
            "queue": job.spec.queue,
            "batch_id": job.spec.batch_id or "none",
            "name": rules.tenant or "nobody",
            "kind": "tenant",
        }
        for name, query in QUERIES.items():
            needed = {each for each, argument in query.arguments.items() if argument.default is REQUIRED}
            if name == "unique_key_holder":  # The key alone may be ambiguous.
                yield name, {"key": known["key"], "task": job.spec.task, "tenant": rules.tenant}
            elif needed <= known.keys():
                yield name, {each: known[each] for each in needed}


def stores():
    yield from (drawn_store(seed, 100) for seed in range(6))
    yield busy_store()
    lone = LoneStore(careful=False)
    lone.do(c.SetRule("tenant", "acme", weight=2))
    lone.worker()
    rules = c.StartOptions("line", tenant="acme", ordered="hold")
    first, second = lone.enqueue(*[c.NewJob("task", start=rules)] * 2)
    lone.do(c.SignalJob(second, "paid"))
    lone.do(c.WriteJournal(first, lone.job(first).token, (1, 2, "half"), ("line",)))
    lone.do(c.FailJob(first, lone.job(first).token, "Error", "why", "", final=True))
    lone.do(c.EnqueueBatch("batch", (c.NewJob("task"),), (c.NewJob("callback"),)))
    lone.do(c.AnnounceServer("poller", 1, ("default",)))
    lone.do(c.SetServerPaused("worker", True, "why", "who"))
    yield lone.store
    lone = LoneStore(careful=False)
    lone.do(c.Subscribe(("default",), 1), lone.open(ttl_ms=10**6))
    poll = c.NewJob("poll", unique_key="poll", retry=c.RetryPolicy(1, (10**6,)))
    declare(lone, c.SetRecurring("skips", poll, every_ms=1000))
    lone.pass_time(1000)
    grant = lone.take_grant()
    lone.do(c.FailJob(grant.job_id, grant.token, "Error", "why", ""))
    lone.pass_time(2000)
    yield lone.store


def fits(value, hint, seen):
    origin, parts = get_origin(hint), get_args(hint)
    if isinstance(value, ReplyRow):
        check(value, seen)
    if origin is Literal:
        return value in parts
    if origin is Union:
        return any(fits(value, part, seen) for part in parts)
    if origin in (Mapping, dict):
        return isinstance(value, dict) and all(fits(each, parts[1], seen) for each in value.values())
    if origin in (Sequence, list):
        return isinstance(value, list | tuple) and all(fits(each, parts[0], seen) for each in value)
    if origin is tuple:
        return isinstance(value, tuple) and all(map(fits, value, parts, [seen] * len(parts), strict=False))
    return hint is Any or isinstance(value, int | float if hint is float else hint)


def check(row, seen):
    seen.add(type(row))
    hints = get_type_hints(type(row))
    assert row.keys() <= hints.keys()
    for name, hint in hints.items():
        assert fits(getattr(row, name), hint, seen), f"{type(row).__name__}.{name} is {row[name]!r}"


@pytest.mark.slow
def test_query_replies_match_their_declared_types():
    seen = set()
    for store in stores():
        for name, arguments in {name + str(each): (name, each) for name, each in questions(store)}.values():
            assert fits(store.query(name, arguments), get_type_hints(QUERIES[name].answer)["return"], seen)
    declared = {each for each in vars(rows).values() if isinstance(each, type) and issubclass(each, ReplyRow)}
    of_members = {rows.HistoryStatusRow, rows.RetentionRow, rows.LogEntryRow, rows.MemberReportRow}
    assert declared - seen - of_members == {ReplyRow, rows.CallRow}


def test_row_is_sent_as_a_map_and_keeps_unknown_fields_of_other_versions():
    sent = JobPage(
        rows=[JobSummaryRow(id="a", lease=LeaseRow(token=7), from_newer_member=1)], total=1, next=None
    )
    arrived = msgpack.unpackb(msgpack.packb(sent))
    assert arrived["rows"] == [{"id": "a", "lease": {"token": 7}, "from_newer_member": 1}]
    (job,) = JobPage.of(arrived).rows
    assert (job.lease.token, job["from_newer_member"]) == (7, 1)
    assert job.tenant == ""
    assert "tenant" not in job
