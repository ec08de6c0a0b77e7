"""Finished jobs are counted by time, task and queue, each once and at a bounded cost."""

from random import Random
from types import SimpleNamespace

import pytest

from quorker.admin import activity
from quorker.admin.activity import HOUR_MS, Activity, Window
from quorker_core.jobs.commands.catalogue import CompleteJob, DeleteJob, FailJob, NewJob, RetryPolicy
from quorker_core.jobs.queries import activity as activity_query
from tests.support.lone_store import LoneStore

WINDOW = Window(1000, 10)


class Shop:
    """A store that also serves as the connection, and that remembers when its jobs finished."""

    def __init__(self):
        self.lone = LoneStore(careful=False)
        self.worker = self.lone.worker("mail", "images", ttl_ms=600_000)
        self.finished = []
        self.queries = 0

    @property
    def now_wt(self):
        return self.lone.store.wt

    async def query(self, name, arguments, *_, **__):
        self.queries += 1
        return SimpleNamespace(value=self.lone.store.query(name, arguments))

    def finish(self, task="send", queue="mail", fails=False):
        self.lone.enqueue(NewJob(task, queue=queue, retry=RetryPolicy(attempts=0)))
        grant = self.lone.take_grant()
        job = grant.job_id, grant.token
        self.lone.do(FailJob(*job, "Error", "", "") if fails else CompleteJob(*job), self.worker)
        subjects = {("all", ""), ("task", task), ("queue", queue)}
        self.finished.append((self.now_wt // 1000 * 1000, subjects, fails))
        return grant.job_id

    def expected(self, subject, start_wt):
        found = [fails for at, subjects, fails in self.finished if at == start_wt and subject in subjects]
        return found.count(False), found.count(True)


@pytest.fixture(autouse=True)
def small_budget(monkeypatch):
    monkeypatch.setattr(activity_query, "EXAMINED_MAX", 2)
    monkeypatch.setattr(activity, "QUERIES_MAX", 3)


@pytest.mark.trio
async def test_activity_counts_are_exact_for_every_complete_interval():
    shop, draw, completeness = Shop(), Random(1), set()
    counted = Activity(shop, WINDOW)
    for _ in range(60):
        for _ in range(draw.choice((1, 1, 1, 2, 3, 20))):
            shop.lone.advance(draw.randrange(700))
            shop.finish(draw.choice("ab"), draw.choice(("mail", "images")), draw.random() < 0.3)
        shop.queries = 0
        await counted.update(shop.now_wt)
        assert shop.queries <= 6
        completeness.add(counted.series().is_complete)
        for subject in (("all", ""), ("task", "a"), ("queue", "images")):
            complete = [each for each in counted.series(subject).intervals if each.is_complete]
            found = [(each.succeeded, each.failed) for each in complete]
            assert found == [shop.expected(subject, each.start_wt) for each in complete]
    assert completeness == {True, False}


@pytest.mark.trio
async def test_activity_catches_up_over_several_updates_and_then_reads_only_new_jobs():
    shop = Shop()
    counted, seen = Activity(shop, WINDOW), []
    for _ in range(13):
        shop.finish()
    for _ in range(4):
        shop.queries = 0
        await counted.update(shop.now_wt)
        seen.append((counted.series().succeeded, counted.series().is_complete))
    assert seen == [(6, False), (10, False), (13, True), (13, True)]
    assert shop.queries == 2


@pytest.mark.trio
async def test_only_the_hour_in_which_a_job_is_missing_is_not_exact():
    shop = Shop()
    shop.lone.advance(HOUR_MS - shop.now_wt % HOUR_MS + HOUR_MS - 3000)
    shop.worker = shop.lone.worker("mail", ttl_ms=600_000)
    gone = shop.finish()
    watching, late = Activity(shop, WINDOW), Activity(shop, WINDOW)
    await watching.update(shop.now_wt)
    shop.lone.do(DeleteJob(gone))
    shop.lone.advance(4000)
    shop.finish()
    for counted in (watching, late):
        await counted.update(shop.now_wt)
        await counted.compare_with_totals()
    assert (watching.series().succeeded, watching.series().is_exact) == (2, True)
    assert late.series().succeeded == 1
    assert [each.is_exact for each in late.series().intervals] == [False] * 8 + [True] * 2
