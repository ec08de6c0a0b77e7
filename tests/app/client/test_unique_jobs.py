"""What `enqueue` tells about unique keys, and about mistakes with them."""

from datetime import UTC, datetime

import pytest

from quorker import NO_RETRY, Filter, InvalidInput, JobFailed, current_job


@pytest.fixture
def refresh(app):
    @app.task(unique="refresh:{account}")
    async def refresh(account): ...

    return refresh


def test_handle_tells_whether_the_job_existed(app, quorker, refresh):
    first, again = refresh.enqueue(1), refresh.enqueue(1)
    assert (first.existed, again.existed) == (False, True)
    assert len({first, again, app.job(first.id)}) == 1
    assert app.job(first.id).existed is None
    assert refresh.call(1).enqueue().existed is True
    assert refresh.using(unique=None).enqueue(1).existed is False
    quorker.run()
    assert refresh.enqueue(1).existed is False


@pytest.mark.parametrize("count", [2, pytest.param(1001, marks=pytest.mark.slow)])
def test_enqueue_many_tells_for_each_call_whether_the_job_existed(app, quorker, refresh, count):
    refresh.enqueue(0)
    jobs = app.enqueue_many(refresh.call(account) for account in [*range(count), 1])
    assert [job.existed for job in jobs] == [True, *[False] * (count - 1), True]


@pytest.mark.parametrize(("unique_while", "runs", "warnings"), [("incomplete", 1, 1), ("queued", 3, 0)])
def test_job_that_enqueues_a_job_with_its_own_unique_key_gets_a_warning(
    app, quorker, caplog, unique_while, runs, warnings
):
    numbers = []

    @app.task(unique="poll", unique_while=unique_while)
    async def poll(number):
        numbers.append(number)
        if number < 3:
            await poll.aenqueue(number + 1)

    poll.enqueue(1)
    quorker.run()
    assert len(numbers) == runs
    assert sum('give the task unique_while="queued"' in each for each in caplog.messages) == warnings


@pytest.mark.parametrize("later", [{"delay": 60}, {"at": datetime(2026, 1, 1, 0, 5, tzinfo=UTC)}])
@pytest.mark.parametrize("is_async", [False, True])
def test_job_that_enqueues_its_own_later_run_fails_with_a_remedy_that_works(app, quorker, later, is_async):
    numbers = []

    def declare(name, **options):
        def poll(number):
            numbers.append(number)
            if number < 3:
                task.using(**later).enqueue(number + 1)

        async def apoll(number):
            numbers.append(number)
            if number < 3:
                await task.using(**later).aenqueue(number + 1)

        task = app.task(name=name, unique="poll", retry=NO_RETRY, **options)(apoll if is_async else poll)
        return task

    with pytest.raises(JobFailed, match=r'InvalidInput: .*give the task unique_while="queued"'):
        declare("wrong").enqueue(1).result()
    declare("right", unique_while="queued").enqueue(1)
    quorker.run(hours=1)
    assert numbers == [1, 1, 2, 3]


class Changing(Filter):
    def __init__(self, **options):
        self.options = options

    def enqueuing(self, call):
        call.change(**self.options)


def test_own_later_run_is_refused_if_a_filter_gives_the_key(app, quorker):
    @app.task(filters=[Changing(unique="poll")], retry=NO_RETRY)
    def poll():
        poll.using(delay=60).enqueue()

    with pytest.raises(JobFailed, match="cannot enqueue a later run"):
        poll.enqueue().result()


def test_side_effect_without_its_delay_is_absorbed_as_the_refusal_advises(app, quorker):
    def on_save():
        return push.using(delay=0 if current_job.get() else 30).enqueue()

    @app.task(unique="push")
    def push():
        on_save()

    job = on_save()
    assert (quorker.run(hours=1), job.state()) == (1, "Succeeded")


def test_call_that_only_a_filter_delays_stays_a_duplicate_with_a_warning(app, quorker, caplog):
    @app.task(unique="index", filters=[Changing(delay=1)])
    def index():
        return index.enqueue().existed

    job = index.enqueue()
    quorker.run(2)
    assert job.result() is True
    assert "the unique key that it holds itself" in caplog.text


def test_job_whose_key_has_a_time_can_give_its_later_run_another_key(app, quorker):
    @app.task(unique="poll", unique_for="1h")
    def poll(is_first):
        if is_first:
            with pytest.raises(InvalidInput, match=r"another key with using\(unique="):
                poll.using(delay=60).enqueue(False)
            return poll.using(delay=60, unique="poll again").enqueue(False).existed
        return None

    assert poll.enqueue(True).result() is False


def test_later_run_of_another_job_stays_a_duplicate(app, quorker, refresh):
    @app.task(unique="other")
    def other():
        return [refresh.using(delay=60).enqueue(1).existed for _ in range(2)]

    assert other.enqueue().result() == [False, True]


@pytest.mark.parametrize("count", [1, pytest.param(1001, marks=pytest.mark.slow)])
def test_enqueue_many_stores_its_other_calls_before_it_refuses_the_own_later_run(
    app, quorker, refresh, count
):
    others = [refresh.using(delay="1d").call(account) for account in range(count)]

    @app.task(unique="poll", retry=NO_RETRY)
    def poll():
        app.enqueue_many([poll.using(delay=60).call(), *others])

    with pytest.raises(JobFailed, match=r"InvalidInput: .*The other jobs of this call were enqueued"):
        poll.enqueue().result()
    assert all(job.existed for job in app.enqueue_many(others))


def test_durable_job_that_enqueues_its_own_later_run_is_quarantined(app, quorker):
    numbers = []

    @app.step
    def note(number):
        numbers.append(number)

    @app.task(durable=True, unique="poll")
    def poll(number, restarts):
        note(number)
        if number < 3 and restarts:
            current_job.sleep(60)
            current_job.restart(number + 1, restarts)
        if number < 3:
            poll.using(delay=60).enqueue(number + 1, restarts)

    job = poll.enqueue(1, False)
    with pytest.raises(JobFailed, match=r"current_job\.sleep and current_job\.restart"):
        job.result()
    assert job.state() == "Quarantined"
    job.delete()
    poll.enqueue(1, True)
    quorker.run(hours=1)
    assert numbers == [1, 1, 2, 3]


def test_finished_job_is_kept_for_as_long_as_it_holds_its_unique_key(app, quorker):
    @app.task(unique="digest", unique_for=7 * 86400)
    async def digest():
        return "sent"

    digest.enqueue()
    quorker.run()
    quorker.advance(days=2)
    again = digest.enqueue()
    assert (again.existed, again.result()) == (True, "sent")


def test_unique_for_without_a_unique_key_is_refused(app, quorker, caplog):
    @app.task(unique_for=60)
    async def digest(): ...

    digest.using(unique="digest").enqueue()
    digest.using(unique=None).enqueue()
    assert caplog.messages == []
    with pytest.raises(
        InvalidInput, match="task digest has unique_for= or unique_while=, but the job has no key"
    ):
        digest.enqueue()
