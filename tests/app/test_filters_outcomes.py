"""Filters can change the outcome of an attempt."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest

from quorker import (
    App,
    Applied,
    Delete,
    Election,
    Filter,
    JobCancelled,
    JobFailed,
    JobHandle,
    Performed,
    Retry,
    Succeed,
    current_job,
)
from quorker.client.gateway import SubmitOne
from quorker.testing import AppUnderTest, TestingStopped
from quorker_core.jobs.commands.catalogue import RequeueJob, SetLimits


class Decide(Filter):
    def __init__(self, decide: Callable[[Election], None], order: int = 0) -> None:
        self.decide = decide
        self.order = order

    def electing(self, election: Election) -> None:
        self.decide(election)


def decided(
    quorker: AppUnderTest, app: App, decide: Callable[[Election], None], order: int = 0
) -> JobHandle[Any]:
    @app.task(name="decided", retry=Retry(max=1, delays=[60], on=[OSError]), filters=[Decide(decide, order)])
    def work() -> int:
        if current_job.attempt == 1:
            raise KeyError("why")
        return 5

    job = work.enqueue()
    quorker.drain()
    return job


def test_filter_can_turn_a_failure_into_success(app: App, quorker: AppUnderTest) -> None:
    assert decided(quorker, app, lambda election: election.succeed({"found": None})).result() == {
        "found": None
    }


@pytest.mark.parametrize("app", [App("large", payload_bytes_max=2**20)])
def test_result_of_a_filter_may_be_as_large_as_the_app_allows(app: App, quorker: AppUnderTest) -> None:
    large = bytes(1_000_000)
    assert decided(quorker, app, lambda election: election.succeed(large)).result() == large


def test_filter_can_delete_a_failed_job(app: App, quorker: AppUnderTest) -> None:
    job = decided(quorker, app, lambda election: election.delete("ignored on purpose"))
    with pytest.raises(JobCancelled, match="ignored on purpose"):
        job.result()
    (row,) = quorker.jobs()
    assert row.history == ("Enqueued", "Processing", "Failed", "Deleted")
    assert (row.error_type, row.message) == ("KeyError", "'why'")


@pytest.mark.parametrize(("retention", "kept"), [(None, 7), (3600, 3600), ({"Deleted": 60}, 60)])
def test_job_deleted_by_a_filter_has_the_usual_retention(
    app: App, quorker: AppUnderTest, retention: Any, kept: int
) -> None:
    """The retention is that of the job, or else of the store: `quorker store set --keep-deleted
    7s`."""
    deleted_ttl_ms = 6  # the position of this limit in the list of limits
    app.gateway().request_blocking(SubmitOne(SetLimits((*[None] * deleted_ttl_ms, 7_000))))

    @app.task(filters=[Decide(lambda election: election.delete("unwanted"))], retention=retention)
    def work() -> None: ...

    job = work.enqueue()
    quorker.drain()
    details = app.monitoring.job(job.id)
    assert details.summary.state == "Deleted"
    assert details.summary.changed is not None
    assert details.expires == details.summary.changed + timedelta(seconds=kept)


def test_job_deleted_by_a_filter_is_counted_as_deleted_in_the_statistics(
    app: App, quorker: AppUnderTest
) -> None:
    job = decided(quorker, app, lambda election: election.delete("unwanted"))
    assert app.monitoring.statistics()["deleted"] == 1
    assert job.requeue()
    assert app.monitoring.statistics()["deleted"] == 0


def test_filter_with_a_higher_order_can_retry_an_error_that_the_retry_option_excludes(
    app: App, quorker: AppUnderTest
) -> None:
    assert decided(quorker, app, lambda election: election.fail(retry=True)).state() == "Failed"
    assert decided(quorker, app, lambda election: election.fail(retry=True), 21).state() == "Scheduled"


def test_filter_can_fail_a_job_whose_task_succeeded(app: App, quorker: AppUnderTest) -> None:
    def refuse(election: Election) -> None:
        if isinstance(election.outcome, Succeed) and election.outcome.result == 5:
            election.fail(retry=False, message="five is right out")

    @app.task(filters=[Decide(refuse)])
    def five() -> int:
        return 5

    with pytest.raises(JobFailed, match="FailedByFilter: five is right out"):
        five.enqueue().result()


def test_filter_can_give_a_job_back_to_its_queue_without_using_an_attempt(
    app: App, quorker: AppUnderTest
) -> None:
    gave_back: list[int] = []

    def once(election: Election) -> None:
        assert election.failure is None
        if not gave_back:
            gave_back.append(election.job.attempt)
            election.give_back()

    @app.task(filters=[Decide(once)])
    def work() -> int:
        return current_job.attempt

    job = work.enqueue()
    assert quorker.drain() == 2
    assert (job.result(), quorker.jobs()[0].failures) == (1, 0)


@pytest.mark.parametrize("app", [App("test", runs_in="trio")], ids=["trio"])
def test_filter_cannot_delete_a_job_after_the_worker_has_lost_its_lease(
    app: App, quorker: AppUnderTest
) -> None:
    """The outcome has the token of its attempt, which the store checks. On asyncio, the limit would
    stop the drain before the last hook has returned."""
    answers: list[Applied] = []

    class Watch(Filter):
        async def performed(self, attempt: Performed) -> None:
            # `arequeue` would still write its audit entry when the limit stops the drain.
            await app.gateway().request(SubmitOne(RequeueJob(attempt.job.id)))

        def electing(self, election: Election) -> None:
            election.delete("too late")

        def applied(self, change: Applied) -> None:
            answers.append(change)

    @app.task(filters=[Watch()])
    def work() -> int:
        return 1

    work.enqueue()
    with pytest.raises(TestingStopped, match="3 attempts were made"):
        quorker.drain(limit=3)
    assert [type(answer.outcome) for answer in answers] == [Delete] * 3
    assert [answer.state for answer in answers] == [""] * 3
    assert all("precondition_failed" in str(answer.error) for answer in answers)
    assert "Deleted" not in quorker.jobs()[0].history


def test_filters_of_the_app_also_run_for_jobs_of_unknown_tasks(app: App, quorker: AppUnderTest) -> None:
    other = App("other")

    @other.task
    def unknown() -> None: ...

    app.add_filter(Decide(lambda election: election.delete(f"nobody knows {election.job.task}")))
    with pytest.raises(JobCancelled, match="nobody knows unknown"):
        JobHandle(app.enqueue_many([unknown.call()])[0].id, app).result()
