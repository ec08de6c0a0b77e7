"""What `enqueue` tells about unique keys, and about mistakes with them."""

from __future__ import annotations

import pytest

from quorker import InvalidInput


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
