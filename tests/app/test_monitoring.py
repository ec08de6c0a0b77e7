"""`app.monitoring` on an in-memory store: searches, pages and counts."""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any

import pytest
import trio

from quorker import NO_RETRY, App, BlockingCall, JobNotFound, Limit, Retry
from quorker.testing import AppUnderTest
from quorker_core.errors import InvalidInput

app = App("monitored")


@app.task(queue="mail", retry=NO_RETRY)
async def send(user: int, /, greeting: str = "hello", **more: Any) -> str:
    if user < 0:
        raise LookupError(f"no user {user}")
    return greeting


@app.task
async def count(items: list[int]) -> int:
    return len(items)


@pytest.fixture
def shop() -> Iterator[AppUnderTest]:
    with app.testing() as shop:
        yield shop


def ids(page: Any) -> list[str]:
    return [job.id for job in page.items]


def test_search_finds_arguments_by_parameter_name(shop: AppUnderTest) -> None:
    by_place = send.enqueue(7, "hi")
    by_name = send.enqueue(7, greeting="hi")
    other = send.enqueue(8, greeting="ho", text="hi")
    assert ids(app.monitoring.jobs(where={"user": 7})) == [by_name.id, by_place.id]
    assert ids(app.monitoring.jobs(where={"greeting": "hi"})) == [by_name.id, by_place.id]
    assert ids(app.monitoring.jobs(where={"text": "hi", "user": 8})) == [other.id]


def test_search_tells_int_float_and_bool_apart(shop: AppUnderTest) -> None:
    values: list[object] = [1, 1.0, True, "1", 0, 0.0, False, "", None]
    values += [[value] for value in values] + [{"at": [value]} for value in values]
    jobs = [app.tasks["send"].enqueue(value) for value in values]
    assert [ids(app.monitoring.jobs(where={"user": value})) for value in values] == [[job.id] for job in jobs]


def test_search_finds_a_tuple_argument_by_a_tuple_or_a_list(shop: AppUnderTest) -> None:
    job = app.tasks["count"].enqueue((1, 2))
    assert ids(app.monitoring.jobs(where={"items": (1, 2)})) == [job.id]
    assert ids(app.monitoring.jobs(where={"items": [1, 2]})) == [job.id]
    assert ids(app.monitoring.jobs(where={"items": (1, 2, 3)})) == []


def test_search_reads_until_its_page_is_full(shop: AppUnderTest) -> None:
    wanted = [count.enqueue([number]) for number in range(12) for _ in range(50)][::50]
    page = app.monitoring.jobs(where={"items": [11]}, limit=7)
    assert len(page.items) == 7
    following = app.monitoring.jobs(where={"items": [11]}, limit=100, after=page.after)
    assert (len(following.items), following.after) == (43, "")
    (first,) = app.monitoring.jobs(
        where={"items[0]": 0}, limit=100, created=(None, shop.now + timedelta(1))
    ).items[-1:]
    assert first.id == wanted[0].id


def test_page_of_jobs_supports_len_and_iteration(shop: AppUnderTest) -> None:
    jobs = [send.enqueue(number) for number in range(3)]
    page = app.monitoring.jobs(limit=2)
    assert [row.id for row in page] == [jobs[2].id, jobs[1].id]
    assert (len(page), len(app.monitoring.jobs(after=page.after))) == (2, 1)
    assert not app.monitoring.jobs(task="count")


def test_state_filter_is_case_insensitive(shop: AppUnderTest) -> None:
    job = send.enqueue(1)
    for written in ("enqueued", "ENQUEUED", ["failed", "Enqueued"]):
        wanted: Any = written
        assert ids(app.monitoring.jobs(state=wanted)) == [job.id]
    assert ids(app.monitoring.jobs(state="Failed")) == []


def test_job_summary_and_details_agree(shop: AppUnderTest) -> None:
    job = send.using(tags=["import"], priority=3).enqueue(-1)
    child = job.then(count.call([1]), on="failure")
    before = app.monitoring.job(child.id)
    assert (before.parent, before.summary.state) == (job.id, "Awaiting")
    assert app.monitoring.job(job.id).continuations == (child.id,)
    shop.drain()
    (row,) = app.monitoring.jobs(tag="import").items
    assert (row.task, row.queue, row.priority, row.state) == ("send", "mail", 3, "Failed")
    assert (row.args, row.kwargs, row.tags, row.failures) == ((-1,), {}, ("import",), 1)
    assert row.error == ("LookupError", "no user -1")
    assert row.created == shop.now
    details = app.monitoring.job(job.id)
    assert details.summary == row
    assert details.history[0].data["message"] == "no user -1"
    assert details.worker == ""


def test_job_details_show_the_result_the_timeout_and_the_retry_policy(shop: AppUnderTest) -> None:
    """The result is None until there is one. Exception types are shown by name."""
    rules = (
        Retry(max=2, delays=(5.0, 0.5), on=("KeyError", "OSError"), jitter=False),
        Retry(max=3, base=2.0, cap=60.0, not_on=("TypeError",), on_exceed="delete", jitter=True),
        NO_RETRY,
    )
    jobs = [count.using(retry=rule, timeout=1.5).enqueue([1, 2]) for rule in rules]
    before = [app.monitoring.job(job.id) for job in jobs]
    assert [(details.result, details.timeout, details.retry) for details in before] == [
        (None, 1.5, rule) for rule in rules
    ]
    plain = count.enqueue([1, 2, 3])
    shop.drain()
    details = app.monitoring.job(plain.id)
    assert (details.result, details.timeout) == (3, None)


def test_waiting_time_of_a_delayed_job_does_not_include_its_delay(shop: AppUnderTest) -> None:
    at_once, delayed = send.enqueue(0), send.using(delay=60).enqueue(1)
    shop.advance(seconds=90)
    waiting = partial(app.monitoring.jobs, state="Enqueued")
    assert ids(waiting(longer=30)) == [delayed.id, at_once.id]
    assert ids(waiting(longer=timedelta(seconds=31))) == [at_once.id]
    assert ids(waiting(longer=91)) == []
    (queue,) = app.monitoring.queues()
    assert queue.waiting_since == shop.now - timedelta(seconds=90)
    at_once.cancel()
    assert app.queues.list()[0].waiting_since == shop.now - timedelta(seconds=30)
    shop.drain()
    figures = app.monitoring.task("send")
    assert figures.latency is not None
    assert figures.latency.max == 30
    assert app.queues.list()[0].waiting_since is None


def test_pages_of_enqueued_and_scheduled_jobs_are_in_the_order_in_which_the_jobs_will_run(
    shop: AppUnderTest,
) -> None:
    jobs = [send.using(priority=number % 2).enqueue(number) for number in range(5)]
    in_order = [jobs[at].id for at in (1, 3, 0, 2, 4)]
    assert ids(app.monitoring.enqueued_jobs("mail")) == in_order
    page = app.monitoring.enqueued_jobs("mail", limit=3)
    rest = app.monitoring.enqueued_jobs("mail", limit=2, after=page.after)
    assert (ids(page) + ids(rest), rest.after) == (in_order, "")
    (queue,) = app.monitoring.queues(first=2)
    assert [job.id for job in queue.first] == in_order[:2]
    assert app.queues.list()[0].first == ()
    late, soon = (send.using(delay=delay).enqueue(0) for delay in (20, 10))
    assert ids(app.monitoring.scheduled_jobs()) == [soon.id, late.id]
    with pytest.raises(InvalidInput, match="no page begins after"):
        app.monitoring.scheduled_jobs(after="created:3")


def test_job_details_show_parent_and_expiry(shop: AppUnderTest) -> None:
    with app.batch("import") as batch:
        member = send.using(batch=batch, unique="once", retention=60).enqueue(1)
    follower = count.using(after=member, concurrency=Limit(1, key="k")).enqueue([])
    (behind,) = app.monitoring.awaiting_jobs().items
    assert (behind.job.id, behind.parent, behind.parent_state) == (follower.id, member.id, "Enqueued")
    details = app.monitoring.job(follower.id)
    assert (details.parent_state, details.limit_key) == ("Enqueued", "count/k")
    assert not details.waits_for_limit
    assert details.expires is None
    shop.drain()
    details = app.monitoring.job(member.id)
    assert (details.batch, details.unique_key) == (batch.id, "once")
    assert details.expires == shop.now + timedelta(seconds=60)
    (row,) = app.monitoring.batches().items
    assert (row.id, row.name, row.ended, row.counts) == (batch.id, "import", shop.now, batch.counts())


def test_job_details_show_the_worker(shop: AppUnderTest) -> None:
    send.enqueue(1)
    workers = app.monitoring.workers()
    assert all(worker.heard_seconds_ago >= 0 for worker in workers)
    assert [worker.running for worker in workers] == [0] * len(workers)


def test_long_arguments_are_left_out_of_lists(shop: AppUnderTest) -> None:
    job = send.enqueue(1, "x" * 5000)
    (row,) = app.monitoring.jobs(where={"greeting": "x" * 5000}).items
    assert (row.id, row.args, row.kwargs) == (job.id, None, None)


def test_details_of_an_unknown_job_raise_job_not_found(shop: AppUnderTest) -> None:
    with pytest.raises(JobNotFound, match="0000000000000"):
        app.monitoring.job("0" * 13)


@pytest.mark.parametrize(
    ("asked", "word"),
    [
        ({"state": "Odd"}, "state"),
        ({"task": "send[1]"}, "task"),
        ({"queue": "A B"}, "queue"),
        ({"where": {"a-b": 1}}, "names no argument"),
        ({"created": (datetime(2026, 1, 1), None)}, "time zone"),  # wrong on purpose
        ({"limit": 0}, "limit"),
        ({"after": "here"}, "no page begins after"),
    ],
)
def test_error_for_an_invalid_search_names_the_wrong_option(
    shop: AppUnderTest, asked: dict[str, Any], word: str
) -> None:
    with pytest.raises(InvalidInput, match=word):
        app.monitoring.jobs(**asked)


def test_history_counts_the_succeeded_jobs_of_each_hour_and_day(shop: AppUnderTest) -> None:
    send.enqueue(1)
    shop.drain()
    hours = app.monitoring.history("succeeded")
    days = app.monitoring.history("succeeded", "day", 3)
    assert [number for _, number in hours] == [1] + [0] * 23
    assert [number for _, number in days] == [1, 0, 0]
    assert days[0][0] == shop.now.astimezone(UTC).replace(hour=0, minute=0, second=0, microsecond=0)
    with pytest.raises(InvalidInput, match="unit"):
        app.monitoring.history("succeeded", "week")  # type: ignore[arg-type]  # wrong on purpose


def test_every_read_has_an_async_version(shop: AppUnderTest) -> None:
    async def main() -> None:
        job = await send.aenqueue(1)
        monitoring = app.monitoring
        assert ids(await monitoring.ajobs(task="send")) == [job.id]
        assert (await monitoring.ajob(job.id)).summary.id == job.id
        assert (await monitoring.astatistics())["enqueued"] == 1
        assert [number for _, number in await monitoring.ahistory("failed", count=1)] == [0]
        assert [queue.waiting for queue in await monitoring.aqueues()] == [1]
        assert await monitoring.aworkers() == monitoring_workers
        assert await monitoring.atasks() == {"send": 1}
        assert (await monitoring.atask("send")).total == 1
        assert ids(await monitoring.aenqueued_jobs("mail")) == [job.id]
        assert (await monitoring.afetched_jobs("mail")).items == ()
        assert (await monitoring.ascheduled_jobs()).items == ()
        assert (await monitoring.aawaiting_jobs()).items == ()
        assert (await monitoring.abatches()).items == ()
        assert await monitoring.alocks() == []
        assert await monitoring.alimits() == []
        with pytest.raises(BlockingCall, match=r"await app\.monitoring\.ajobs"):
            monitoring.jobs()

    monitoring_workers = app.monitoring.workers()
    trio.run(main)
