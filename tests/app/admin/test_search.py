"""Job searches, bulk changes and `quorker tail`, on an in-memory store."""

from fnmatch import fnmatchcase
from functools import partial
from typing import Any

import pytest
import trio
import trio.testing

from quorker import Retry
from quorker.admin import events
from quorker.admin.bulk import IN_FLIGHT_MAX, change_jobs, change_one
from quorker.admin.changes import CANCEL, DELETE, REQUEUE, ChangeResult, JobVerb
from quorker.admin.reads import run
from quorker.admin.search import JobSearch, count_jobs, search_page
from quorker.admin.search_language import read_search
from quorker.admin.text import retries_text
from quorker.cli.jobs import Filters, SearchFilters
from quorker.cli.tail import follow
from quorker.cli.values import Duration
from quorker.client.operations import ConnectionHost, run_operation
from quorker.values.payload import decode_call, encode_call
from quorker_core.errors import InvalidInput, NotApplied
from quorker_core.jobs.commands.catalogue import (
    Command,
    DeleteJob,
    EnqueueJobs,
    FetchJobs,
    NewJob,
    RequeueJob,
)
from quorker_core.jobs.queries.rows import JobSummaryRow, RetryRow
from quorker_transport.member.memory import MemoryConnection, MemoryStore

pytestmark = [pytest.mark.slow, pytest.mark.trio]

LATER_MS = 3_600_000
NOW = 1_800_000_000_000


async def enqueue(memory: MemoryStore, connection: MemoryConnection, *jobs: NewJob) -> list[str]:
    """Enqueue each job at a different time."""
    ids: list[str] = []
    for job in jobs:
        memory.advance(10)
        ids += await connection.submit(EnqueueJobs((job,)))
    return ids


def wanted(**given: Any) -> JobSearch:
    return SearchFilters(**given).search(NOW)


async def found(connection: MemoryConnection, **given: Any) -> list[str]:
    return [row.id for row in await everything(connection, wanted(**given))]


async def everything(connection: MemoryConnection, search: JobSearch) -> list[JobSummaryRow]:
    return (await run(connection, search_page(search, 1 << 31)))[0]


async def ids_by_page(connection: MemoryConnection, search: JobSearch, limit: int) -> list[list[str]]:
    """The job ids of all pages."""
    pages: list[list[str]] = []
    after = ""
    while True:
        rows, after = await run(connection, search_page(search, limit, after))
        pages.append([row.id for row in rows])
        if not after:
            return pages


async def some_jobs(memory: MemoryStore, connection: MemoryConnection) -> list[str]:
    """20 jobs of two tasks in three states, oldest change first."""
    jobs = [
        NewJob(
            ("send", "count")[number % 2],
            call(number=number),
            ("mail", "default")[number % 3 == 0],
            tags=("t",),
        )
        for number in range(20)
    ]
    ids = await enqueue(memory, connection, *jobs)
    deleted = ids[::4]
    for job_id in deleted:
        memory.advance(10)
        await connection.submit(DeleteJob(job_id))
    return [job_id for job_id in ids if job_id not in deleted] + deleted


@pytest.mark.parametrize("limit", [1, 2, 7, 20, 100])
async def test_paging_through_a_search_returns_every_job_once(memory: MemoryStore, limit: int) -> None:
    connection = memory.connect()
    changed = await some_jobs(memory, connection)
    pages = await ids_by_page(connection, JobSearch(), limit)
    assert [job_id for page in pages for job_id in page] == changed[::-1]
    assert all(len(page) == limit for page in pages[:-1])
    assert pages[-1]


@pytest.mark.parametrize(
    "given",
    [
        {"state": ("deleted",)},
        {"state": ("Deleted", "enqueued"), "task": "send"},
        {"task": "s*"},
        {"task": "send"},
        {"tag": "t", "queue": "mail"},
        {"tag": "t", "state": ("enqueued",), "task": "count"},
        {"where": ("number=7",)},
        {"where": ("number=7",), "state": ("enqueued",)},
        {"queue": "nothing"},
        {"tag": "nothing"},
    ],
)
async def test_every_page_matches_all_filters(memory: MemoryStore, given: dict[str, Any]) -> None:
    connection = memory.connect()
    await some_jobs(memory, connection)
    pages = await ids_by_page(connection, wanted(**given), 3)
    ids = [job_id for page in pages for job_id in page]
    assert len(ids) == len(set(ids))
    assert set(ids) == {row.id for row in await everything(connection, JobSearch()) if fits(row, given)}


def fits(row: JobSummaryRow, given: dict[str, Any]) -> bool:
    """A simple reference for the filters."""
    states = [state.capitalize() for state in given.get("state", [row.state])]
    number = decode_call(row.args)[1]["number"]
    return (
        row.state in states
        and fnmatchcase(row.task, given.get("task", "*"))
        and row.queue == given.get("queue", row.queue)
        and given.get("tag", "t") in row.tags
        and ("where" not in given or number == 7)
    )


async def test_paging_skips_no_job_when_other_jobs_are_deleted_between_pages(memory: MemoryStore) -> None:
    connection = memory.connect()
    ids = await enqueue(memory, connection, *[NewJob("send", b"")] * 10)
    search = wanted(state=("enqueued",))
    rows, after = await run(connection, search_page(search, 4))
    assert [row.id for row in rows] == ids[:5:-1]
    for gone in (ids[9], ids[6], ids[3]):
        await connection.submit(DeleteJob(gone))
    rest, after = await run(connection, search_page(search, 100, after))
    assert [row.id for row in rest] == [ids[5], ids[4], *ids[2::-1]]
    assert after == ""


async def test_stopped_search_continues_where_it_was(memory: MemoryStore) -> None:
    connection = memory.connect()
    jobs = [NewJob("send", call(share=share)) for share in (0.5, *[0.1] * 12)]
    ids = await enqueue(memory, connection, *jobs)
    found, after, pages = list[str](), "", 0
    while after or not pages:
        search = search_page(wanted(where=("share=0.5",)), 5, after, is_over=lambda: True)
        rows, after = await run(connection, search)
        found.extend(row.id for row in rows)
        pages += 1
    assert found == ids[:1]
    assert pages == 3


async def test_last_match_has_no_next_page(memory: MemoryStore) -> None:
    connection = memory.connect()
    ids = await enqueue(memory, connection, *[NewJob("send", b"")] * 3, NewJob("count", b""))
    rows, after = await run(connection, search_page(wanted(task="count", state=("enqueued",)), 1))
    assert ([row.id for row in rows], after) == ([ids[3]], "")


async def test_bad_page_cursor_is_refused(memory: MemoryStore) -> None:
    for after in ("Failed:1", "changed:x", "changed:-1", ",", "created"):
        with pytest.raises(InvalidInput, match="no page begins after"):
            await run(memory.connect(), search_page(JobSearch(), 1, after))


# Search -------------------------------------------------------------------------------------------


def call(*args: object, **kwargs: object) -> bytes:
    return encode_call(args, kwargs, bytes_max=1 << 16)


async def test_search_matches_arguments_by_path_value_and_type(memory: MemoryStore) -> None:
    connection = memory.connect()
    order = {"id": 7, "lines": [{"sku": "x1"}, {"sku": "y2"}]}
    jobs = [
        NewJob("send", call(42, user="ann")),
        NewJob("send", call(42.0, user="ann", order=order)),
        NewJob("send", call(True, user="bob", text="user ann 42")),
        NewJob("send", b"no call at all"),
        NewJob("send", call("x" * 3000, user="carl")),
    ]
    whole, real, flag, _, long = await enqueue(memory, connection, *jobs)
    assert await found(connection, where=("args[0]=42",)) == [whole]
    assert await found(connection, where=("args[0]=42.0",)) == [real]
    assert await found(connection, where=("args[0]=true",)) == [flag]
    assert await found(connection, where=("user=ann",)) == [real, whole]
    assert await found(connection, where=("order.lines[1].sku=y2", "user=ann")) == [real]
    assert await found(connection, where=("order.lines[2].sku=y2",)) == []
    assert await found(connection, where=("user.name=ann",)) == []
    assert await found(connection, where=("user=carl",)) == [long]


async def test_positional_arguments_of_a_known_task_are_searched_by_name(memory: MemoryStore) -> None:
    connection = memory.connect()
    by_place, by_name = await enqueue(
        memory, connection, NewJob("send", call("ann")), NewJob("send", call(user="ann"))
    )
    search = wanted(where=("user=ann",))
    rows, _ = await run_operation(
        search_page(search, 9, names={"send": ("user",)}.__getitem__), ConnectionHost(connection)
    )
    assert [row.id for row in rows] == [by_name, by_place]


async def test_jobs_are_found_by_age(memory: MemoryStore) -> None:
    connection = memory.connect()
    old, new = await enqueue(memory, connection, NewJob("send", b""), NewJob("send", b""))
    (row,) = [row for row in await everything(connection, JobSearch()) if row.id == new]
    search = SearchFilters(since=Duration(1)).search(row.created_wt + 1000)
    assert [each.id for each in await everything(connection, search)] == [new]
    memory.advance(10)
    await connection.submit(DeleteJob(old))
    search = SearchFilters(changed_since=Duration(1)).search(row.created_wt + 1001)
    assert [each.id for each in await everything(connection, search)] == [old]


@pytest.mark.parametrize(
    ("given", "word"),
    [
        ({"where": ("user",)}, "has no value: write user_id=42"),
        ({"where": ("user id=7",)}, "names no argument"),
        ({"where": ("args[x]=7",)}, "names no argument"),
        ({"error": ""}, "error"),
        ({"task": "send[mail]"}, "task"),
        ({"tag": "x" * 65}, "tag"),
    ],
)
async def test_bad_filters_are_refused(given: dict[str, Any], word: str) -> None:
    with pytest.raises(InvalidInput, match=word):
        wanted(**given)


# Changes ------------------------------------------------------------------------------------------


async def test_change_is_skipped_if_the_job_is_not_in_the_expected_state(memory: MemoryStore) -> None:
    connection = memory.connect()
    (job_id,) = await enqueue(memory, connection, NewJob("send", b"", delay_ms=LATER_MS))

    async def change(verb: JobVerb, job_id: str, *states: str) -> ChangeResult:
        return await change_one(connection, partial(verb.apply, expected=states), job_id)

    assert (await change(REQUEUE, job_id, "Failed")).ending == "skipped"
    assert await change(CANCEL, job_id, "Scheduled") == ChangeResult(job_id, "changed")
    assert await change(DELETE, job_id) == ChangeResult(job_id, "unchanged", "it is Deleted already")
    assert await change(CANCEL, job_id, *CANCEL.states) == ChangeResult(job_id, "skipped", "it is Deleted")
    assert (await change(DELETE, "0" * 13)).ending == "failed"


class SoonSilent(MemoryConnection):
    """Stops replying after `takes` commands."""

    takes = 0

    async def submit(self, command: Command, *, timeout: float | None = None) -> Any:
        if self.takes == 0:
            raise NotApplied("no leader")
        self.takes -= 1
        return await super().submit(command, timeout=timeout)


@pytest.mark.parametrize("page_rows", [150, 500])
async def test_bulk_change_reports_an_outcome_for_every_job_if_the_cluster_stops_answering(
    memory: MemoryStore, monkeypatch, page_rows
) -> None:
    monkeypatch.setattr("quorker.admin.bulk.PAGE_ROWS", page_rows)
    connection = memory.connect()
    ids = await enqueue(memory, connection, *[NewJob("send", b"")] * 200)
    silent = SoonSilent(memory, "test", LATER_MS)
    silent.takes = 50
    outcomes = await change_jobs(silent, "ann", DELETE, dict.fromkeys(ids, ()))
    assert sum(each.why == "no leader" for each in outcomes) == IN_FLIGHT_MAX
    assert sorted(each.id for each in outcomes) == sorted(ids)
    assert sum(each.ending == "changed" for each in outcomes) == 50
    whys = [each.why for each in outcomes if each.ending == "failed"]
    assert set(whys) == {"no leader", "not tried: the cluster stopped answering"}
    deleted = set(await found(connection, state=("deleted",)))
    assert deleted == {each.id for each in outcomes if each.ending == "changed"}


# Following ----------------------------------------------------------------------------------------


class Watcher:
    """Follows a store in the background; `see(n)` waits for n more changes."""

    def __init__(self, connection: MemoryConnection, filters: Filters) -> None:
        self._connection = connection
        self._wanted = filters
        self._send, self._receive = trio.open_memory_channel[tuple[str, str]](1000)
        self.looks = 0

    async def run(self) -> None:
        await follow(self._connection, self._wanted, 1.0, self._show)

    def _show(self, rows: list[JobSummaryRow]) -> bool:
        self.looks += 1
        for row in rows:
            self._send.send_nowait((row.id, row.state))
        return True

    async def see(self, count: int) -> list[tuple[str, str]]:
        return [await self._receive.receive() for _ in range(count)]


@pytest.mark.parametrize("page_rows", [1, 2, 500])
async def test_tail_prints_each_change_once_in_order(
    memory: MemoryStore,
    monkeypatch: pytest.MonkeyPatch,
    autojump_clock: trio.testing.MockClock,
    page_rows: int,
    nursery: trio.Nursery,
) -> None:
    monkeypatch.setattr(events, "PAGE_ROWS", page_rows)
    connection = memory.connect()
    before = await enqueue(memory, connection, NewJob("send", b""), NewJob("send", b"", delay_ms=LATER_MS))
    watcher = Watcher(memory.connect(), Filters())
    nursery.start_soon(watcher.run)
    await trio.testing.wait_all_tasks_blocked()
    assert watcher.looks == 1
    ids = await enqueue(memory, connection, *[NewJob("send", b"")] * 5)
    memory.advance(10)
    await connection.submit(DeleteJob(before[1]))
    changes = [*((job_id, "Enqueued") for job_id in ids), (before[1], "Deleted")]
    assert await watcher.see(6) == changes
    memory.advance(10)
    await connection.submit(DeleteJob(ids[0]))
    memory.advance(10)
    await connection.submit(RequeueJob(ids[0]))
    assert await watcher.see(1) == [(ids[0], "Enqueued")]  # only the job's latest state is shown
    memory.advance(10)
    (job_id,) = await enqueue(memory, connection, NewJob("count", b""))
    assert await watcher.see(1) == [(job_id, "Enqueued")]


async def test_tail_prints_only_matching_jobs(
    memory: MemoryStore, autojump_clock: trio.testing.MockClock, nursery: trio.Nursery
) -> None:
    connection = memory.connect()
    watcher = Watcher(memory.connect(), Filters(state=("processing",), task="s*"))
    nursery.start_soon(watcher.run)
    await trio.testing.wait_all_tasks_blocked()
    ids = await enqueue(memory, connection, NewJob("count", b""), NewJob("send", b""), NewJob("send", b""))
    await connection.submit(FetchJobs(("default",), 3))
    assert sorted(await watcher.see(2)) == [(ids[1], "Processing"), (ids[2], "Processing")]


async def test_job_tail_sends_only_the_clock_query_while_no_job_changes(
    memory: MemoryStore, autojump_clock: trio.testing.MockClock, nursery: trio.Nursery
) -> None:
    connection = Counted(memory, "test", LATER_MS)
    connection.asked = []
    nursery.start_soon(follow, connection, Filters(), 5.0, go_on)
    await trio.testing.wait_all_tasks_blocked()
    connection.asked.clear()
    await trio.sleep(52)
    assert connection.asked == ["clock"] * 10


def go_on(_: list[JobSummaryRow]) -> bool:
    return True


class Counted(MemoryConnection):
    """Records all queries."""

    asked: list[str]

    async def query(self, name: str, args: dict[str, Any], *, consistency: Any = "local") -> Any:
        self.asked.append(name)
        return await super().query(name, args, consistency=consistency)


@pytest.mark.parametrize(
    ("rule", "text"),
    [
        (Retry(), "at most 10"),
        (Retry(max=0, on_exceed="delete"), "none; then it is deleted"),
        (Retry(max=3, delays=[0.5, 60]), "at most 3, after 500 ms, 1 min"),
        (Retry(max=3, base=2, cap=3600), "at most 3, after 2 s, doubled each time up to 1 h"),
        (Retry(max=3, base=2), "at most 3, after 2 s, doubled each time"),
    ],
)
async def test_retry_policy_is_described_in_words(rule: Retry, text: str) -> None:
    assert retries_text(RetryRow.of(rule.policy()._asdict())) == text
    assert retries_text(None) == ""


@pytest.mark.parametrize("limit", [1, 3, 50])
@pytest.mark.parametrize(
    ("text", "is_wanted"),
    [
        ("-queue:mail", lambda row: row.queue != "mail"),
        ("queue:mail,sms -state:deleted", lambda row: row.queue == "mail" and row.state != "Deleted"),
        ("task:se*,count -task:c*", lambda row: row.task == "send"),
        ("state:deleted state:deleted -error:x", lambda row: row.state == "Deleted"),
        ("-tag:t", lambda row: False),
    ],
)
async def test_search_with_several_values_or_negated_terms_is_paged_and_counted_correctly(
    memory, text, is_wanted, limit
):
    connection, search = memory.connect(), read_search(text, NOW)
    await some_jobs(memory, connection)
    expected = [row.id for row in await everything(connection, JobSearch()) if is_wanted(row)]
    pages = await ids_by_page(connection, search, limit)
    assert pages == [expected[start : start + limit] for start in range(0, len(expected) or 1, limit)]
    assert (await run(connection, count_jobs(search, lambda: False))).total == len(expected)


async def test_search_does_not_send_a_query_for_each_job_that_it_excludes(memory):
    connection = Counted(memory, "test", LATER_MS)
    connection.asked = []
    ids = await connection.submit(
        EnqueueJobs((NewJob("send", b""),) * 3 + (NewJob("send", b"", "mail"),) * 900)
    )
    assert await ids_by_page(connection, read_search("-queue:mail", NOW), 2) == [[ids[2], ids[1]], [ids[0]]]
    assert len(connection.asked) < 20
