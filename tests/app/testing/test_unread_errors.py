"""A test overlooks neither a programming error in a task nor a job that waits for a real date."""

import re
from datetime import UTC, datetime, timedelta

import pytest

from quorker import NO_RETRY, App, JobFailed, JobPending, Retry, current_job
from quorker.testing import TestingStopped
from quorker_core.errors import InvalidInput

BLUNDERS = [AssertionError, AttributeError, NameError]
TODAY = datetime(2030, 5, 1, tzinfo=UTC)


def failing(app, *errors, **options):
    """Return a task that raises these errors in turn, and then succeeds."""

    @app.task(**options)
    def work():
        if current_job.attempt <= len(errors):
            raise errors[current_job.attempt - 1]
        return "done"

    return work


@pytest.mark.parametrize("kind", BLUNDERS)
@pytest.mark.parametrize("retry", [Retry(max=3), NO_RETRY])
def test_programming_error_fails_the_test_until_it_is_declared_as_the_note_says(app, kind, retry):
    work = failing(app, kind("oops"), retry=retry)

    def test(**options):
        with app.testing(**options) as quorker:
            work.enqueue()
            assert quorker.drain() == 1

    with pytest.raises(kind, match="oops") as raised:
        test()
    assert "work" in {frame.name for frame in raised.traceback}
    advice = re.search(r"app\.testing\((.*?)\)", raised.value.__notes__[-1])[1]
    test(**eval(f"dict({advice})"))


def test_retry_that_succeeds_does_not_hide_the_error(app):
    work = failing(app, NameError("oops"))
    with pytest.raises(NameError), app.testing() as quorker:  # noqa: PT012
        job = work.enqueue()
        quorker.run(hours=1)
        assert (job.state(), job.result()) == ("Succeeded", "done")


class LibraryError(AttributeError):
    pass


@pytest.mark.parametrize("error", [ConnectionError(), ValueError(), KeyError(), LibraryError()])
def test_other_errors_are_only_retried(app, error):
    work = failing(app, error)
    with app.testing() as quorker:
        job = work.enqueue()
        quorker.run(hours=1)
        assert job.result() == "done"


@pytest.mark.parametrize("runs_in", ["asyncio", "trio"])
def test_error_in_a_group_of_an_async_task_counts(app, runs_in):
    @app.task(runs_in=runs_in)
    async def work():
        raise ExceptionGroup("two", [OSError(), AttributeError("oops")])

    with pytest.raises(AttributeError, match="oops"), app.testing() as quorker:  # noqa: PT012
        work.enqueue()
        quorker.drain()


def test_pytest_fail_in_a_task_counts(app):
    work = failing(app, pytest.fail.Exception("oops"))
    with pytest.raises(pytest.fail.Exception, match="oops"), app.testing() as quorker:  # noqa: PT012
        work.enqueue()
        quorker.drain()


@pytest.mark.parametrize("place", ["step", "body"])
def test_error_in_a_durable_job_counts(app, place):
    @app.step
    def charge():
        assert place != "step", "oops"

    @app.task(durable=True)
    def order():
        charge()
        assert place != "body", "oops"

    with pytest.raises(AssertionError, match="oops"), app.testing() as quorker:  # noqa: PT012
        order.enqueue()
        quorker.drain()


def test_failure_of_a_step_can_be_read_from_the_steps(app):
    @app.step
    def charge():
        raise NameError("oops")

    @app.task(durable=True)
    def order():
        charge()

    with app.testing() as quorker:
        job = order.enqueue()
        quorker.drain()
        assert job.steps()[0].failure.message == "oops"


def raises(kind, call):
    with pytest.raises(kind, match="oops"):
        call()
    return True


@pytest.mark.parametrize(
    ("retry", "read"),
    [
        (NO_RETRY, lambda quorker, job: raises(JobFailed, job.result)),
        (NO_RETRY, lambda quorker, job: raises(JobFailed, lambda: job.host.results([job]))),
        (NO_RETRY, lambda quorker, job: job.state() == "Failed"),
        (NO_RETRY, lambda quorker, job: quorker.jobs(state="failed")),
        (NO_RETRY, lambda quorker, job: "Failed" in quorker.jobs()[0].history),
        (NO_RETRY, lambda quorker, job: quorker.jobs()[0].state == "Failed"),
        (NO_RETRY, lambda quorker, job: job.host.monitoring.jobs(state="failed").items),
        (Retry(max=3), lambda quorker, job: raises(JobPending, job.result)),
        (Retry(max=3), lambda quorker, job: quorker.jobs()[0].message == "oops"),
        (Retry(max=3), lambda quorker, job: quorker.jobs()[0].error_type == "NameError"),
        (Retry(max=3), lambda quorker, job: quorker.jobs()[0].failures == 1),
    ],
)
def test_test_that_reads_the_failure_passes(app, retry, read):
    work = failing(app, NameError("oops"), NameError("again"), retry=retry)
    with app.testing() as quorker:
        job = work.enqueue()
        quorker.drain()
        assert read(quorker, job)
        quorker.run(hours=1)


@pytest.mark.parametrize(
    "read",
    [
        lambda quorker, job: job.state() == "Scheduled",
        lambda quorker, job: len(quorker.jobs()) == 1,
        lambda quorker, job: quorker.jobs(state="scheduled")[0].args == (),
        lambda quorker, job: quorker.jobs()[0].state == "Scheduled",
        lambda quorker, job: not quorker.jobs(state="failed"),
    ],
)
def test_reading_something_else_of_the_job_excuses_nothing(app, read):
    work = failing(app, NameError("oops"))
    with pytest.raises(NameError), app.testing() as quorker:  # noqa: PT012
        job = work.enqueue()
        quorker.drain()
        assert read(quorker, job)


def test_reading_excuses_neither_another_job_nor_a_later_error_of_another_class(app):
    work = failing(app, NameError("first"), AttributeError("second"))
    with pytest.raises(NameError), app.testing() as quorker:  # noqa: PT012
        app.enqueue_many([work.call(), work.call()])
        quorker.drain()
        assert quorker.jobs()[0].message == "first"
    with pytest.raises(AttributeError), app.testing() as quorker:  # noqa: PT012
        work.enqueue()
        quorker.drain()
        (row,) = quorker.jobs()
        quorker.run(hours=1)
        assert row.message == "first"


def test_task_that_reads_the_failure_excuses_nothing(app):
    work = failing(app, NameError("oops"), retry=NO_RETRY)

    @app.task
    def look(job_id):
        return app.job(job_id).state()

    with pytest.raises(NameError), app.testing():
        assert look.enqueue(work.enqueue().id).result() == "Failed"


def test_test_that_fails_by_itself_keeps_its_error_and_names_the_other(app):
    work = failing(app, NameError("oops"))
    with pytest.raises(KeyError) as raised, app.testing() as quorker:  # noqa: PT012
        work.enqueue()
        quorker.drain()
        raise KeyError("own")
    assert "NameError: oops" in raised.value.__notes__[0]


def test_expected_errors_must_be_classes():
    with pytest.raises(InvalidInput, match="expected_errors has 'NameError'"):
        App("shop").testing(expected_errors=["NameError"])


# ---------------------------------------------------------------------- real dates


@pytest.fixture
def remind(app, monkeypatch):
    monkeypatch.setattr("quorker.testing.app_under_test.wall_ms", lambda: TODAY.timestamp() * 1000)
    return app.task(name="remind")(lambda: None)


@pytest.mark.parametrize(
    "schedule",
    [
        lambda task, at: task.using(at=at).enqueue(),
        lambda task, at: task.using(delay=60).enqueue().reschedule(at=at),
    ],
)
def test_job_for_the_real_date_fails_the_test_until_the_clock_starts_there(app, remind, schedule):
    def test(**options):
        with app.testing(**options) as quorker:
            schedule(remind, TODAY + timedelta(hours=1))
            return quorker.run(hours=2)

    with pytest.raises(TestingStopped, match=r"remind has not run.*start=datetime.now\(UTC\)"):
        test()
    assert test(start=TODAY) == 1
    assert test(start=datetime(2026, 1, 1, tzinfo=UTC)) == 0  # The test has chosen this.


def test_jobs_that_follow_the_clock_of_the_test_may_stay(app, remind):
    with app.testing() as quorker:
        remind.using(at=quorker.now + timedelta(days=1)).enqueue()
        remind.using(delay=timedelta(days=5 * 365)).enqueue()
    with app.testing() as quorker:
        quorker.advance(TODAY - quorker.now + timedelta(days=1))
        remind.using(at=quorker.now + timedelta(days=1)).enqueue()


@pytest.mark.parametrize("frozen", [datetime(2026, 1, 1, tzinfo=UTC), datetime(2024, 1, 1, tzinfo=UTC)])
def test_job_may_stay_if_the_real_clock_is_frozen_no_later_than_the_start(app, remind, monkeypatch, frozen):
    monkeypatch.setattr("quorker.testing.app_under_test.wall_ms", lambda: frozen.timestamp() * 1000)
    with app.testing() as quorker:
        remind.using(at=quorker.now + timedelta(days=1)).enqueue()
