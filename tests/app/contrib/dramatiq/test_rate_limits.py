"""Dramatiq's rate limiters and barriers count in the store."""

import threading
from concurrent.futures import ThreadPoolExecutor

import dramatiq
import pytest
from dramatiq import group
from dramatiq.middleware import GroupCallbacks
from dramatiq.rate_limits import Barrier, ConcurrentRateLimiter, WindowRateLimiter

from quorker.contrib.dramatiq import QuorkerRateLimits


@pytest.fixture
def backend(url):
    return QuorkerRateLimits(url)


def test_mutex_has_one_holder_at_a_time(backend):
    mutex = ConcurrentRateLimiter(backend, "mutex", limit=1)

    def try_it(_):
        with mutex.acquire(raise_on_failure=False) as acquired:
            everybody_tried.wait()
            return acquired

    everybody_tried = threading.Barrier(4)
    for _ in range(2):
        with ThreadPoolExecutor() as threads:
            assert sum(threads.map(try_it, range(4))) == 1


@pytest.mark.slow
def test_window_rate_limit_holds_for_racing_threads(backend):
    window = WindowRateLimiter(backend, "window", limit=3, window=60)

    def try_it(_):
        with window.acquire(raise_on_failure=False) as acquired:
            return acquired

    with ThreadPoolExecutor() as threads:
        assert sum(threads.map(try_it, range(8))) == 3


def test_barrier_wakes_waiting_callers(backend):
    barrier = Barrier(backend, "barrier")
    assert [barrier.create(2), barrier.create(2)] == [True, False]
    with ThreadPoolExecutor() as threads:
        first = threads.submit(barrier.wait, timeout=60_000)
        assert threads.submit(barrier.wait, timeout=60_000).result()
        assert first.result()


def test_completion_callback_of_a_group_runs_once(broker, backend, working):
    broker.add_middleware(GroupCallbacks(backend))
    finished = threading.Semaphore(0)
    part = dramatiq.actor(lambda: None, actor_name="part")
    done = dramatiq.actor(finished.release, actor_name="done")
    parts = group([part.message() for _ in range(3)])
    parts.add_completion_callback(done.message())
    with working(broker):
        parts.run()
        broker.join("default", timeout=60_000)
    assert finished.acquire(blocking=False)
    assert not finished.acquire(blocking=False)


def test_rate_limiter_with_a_window_of_an_hour_needs_few_queries(backend, queries):
    with WindowRateLimiter(backend, "hour", limit=3, window=3600).acquire():
        assert len(queries) <= 3
