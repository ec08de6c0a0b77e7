"""Plain jobs take a way of their own through the store. Nobody can tell."""

from __future__ import annotations

import gc
from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.catalogue import CompleteJob, NewJob
from quorker_core.jobs.levels import RULES
from quorker_core.jobs.rules import enqueue
from quorker_core.jobs.store import JobStore
from quorker_core.jobs.tables.job_table import HAS_SUCCEEDED, IS_RUNNING, IS_WAITING
from quorker_core.jobs.tables.records import Job
from quorker_sim.bare.lone_store import LoneStore
from quorker_sim.bare.store_traffic import SMALL_LIMITS, StoreTraffic
from quorker_sim.oracles.store_invariants import check_store


class PlainTraffic(StoreTraffic):
    """Half of its commands enqueue plain jobs or complete them."""

    def _command(self):
        kind = self.random.random()
        if kind < 0.35:
            return c.EnqueueJobs((NewJob(self._pick(("send", "resize")), b"x" * self.random.randint(1, 9)),))
        if kind < 0.6:
            return CompleteJob(*self._held(), self._pick((b"", b"done")))
        return super()._command()


@settings(deadline=None, max_examples=60)
@given(st.integers(0, 2**32), st.sampled_from([*RULES]), st.sampled_from([6, 2, 1]))
def test_short_way_of_plain_jobs_leads_to_the_same_store(seed: int, level: int, history_max: int) -> None:
    traffic, other = PlainTraffic(seed, level), JobStore(SMALL_LIMITS, level=level)
    traffic.store.wanted = replace(SMALL_LIMITS, history_max=history_max)
    for number, (data, outcome) in enumerate(traffic.entries(80)):
        with pytest.MonkeyPatch.context() as patched:
            patched.setattr(enqueue, "is_plain", lambda job: False)
            assert other.apply(number + 1, data) == outcome
        assert other.digest() == traffic.store.digest()
        check_store(traffic.store)


def test_plain_jobs_take_the_short_way() -> None:
    """The test above depends on it."""
    traffic, sizes = PlainTraffic(1), set()
    for _ in traffic.entries(80):
        sizes.update(map(len, traffic.store.jobs.rows.values()))
    assert sizes == {IS_WAITING, IS_RUNNING, HAS_SUCCEEDED, len(Job._fields)}


def test_restored_jobs_take_as_little_room_as_before() -> None:
    lone = LoneStore()
    lone.worker(slots=1)
    ids = lone.enqueue(NewJob("one"), NewJob("two", b"x", "other"), NewJob("three"))
    lone.do(CompleteJob(ids[0], lone.take_grant().token, b"done"))
    restored = JobStore.restore(lone.store.snapshot().chunks())
    assert restored.jobs == lone.store.jobs
    assert [len(row) for row in restored.jobs.rows.values()] == [HAS_SUCCEEDED, IS_WAITING, IS_RUNNING]


def test_collector_need_not_visit_plain_jobs() -> None:
    """Else each of its full passes would stop the program for as long as the store is large."""
    lone = LoneStore()
    lone.do(c.EnqueueJobs((NewJob("send", b"x"),) * 3))
    gc.collect()
    gc.collect()
    assert [gc.is_tracked(row) for row in lone.store.jobs.rows.values()] == [False] * 3
