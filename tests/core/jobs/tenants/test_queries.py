"""Reads about jobs with concurrency limits."""

import pytest

from quorker_core.jobs.commands import catalogue as c
from tests.support.lone_store import FIRST_WT, LoneStore


def limited(key, **options):
    return c.NewJob("t", start=c.StartOptions(key, 10), **options)


def waiting_since(lone):
    return lone.store.query("queues", {})[0]["waiting_since_wt"]


@pytest.mark.parametrize("keys", ["aaa", "abc", "aba", "abb"])
def test_released_jobs_do_not_reset_the_oldest_waiting_time(keys):
    lone = LoneStore()
    lone.enqueue(*map(limited, keys))
    worker = lone.worker(slots=2)
    lone.advance(8000)
    lone.do(c.CloseSession(), worker)
    assert waiting_since(lone) == FIRST_WT


@pytest.mark.parametrize("key", "ab")
def test_urgent_job_does_not_reset_the_oldest_waiting_time(key):
    lone = LoneStore()
    lone.enqueue(limited("a"))
    lone.advance(8000)
    lone.enqueue(limited(key, priority=5))
    assert waiting_since(lone) == FIRST_WT


class LookupsOnly(dict):
    __iter__ = keys = values = items = None


@pytest.mark.parametrize("query", ["limits", "limit_rules"])
def test_page_of_limits_does_not_read_all_keys(query):
    lone = LoneStore()
    ids = lone.enqueue(*map(limited, "cedab"))
    lone.do(c.DeleteJob(ids[0]))
    limiters = lone.store.queues.limiters
    limiters.by_key = LookupsOnly(limiters.by_key)
    assert [row["key"] for row in lone.store.query(query, {"start": 1, "count": 2})] == ["b", "d"]
