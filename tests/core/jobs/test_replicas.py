"""The same log gives the same bytes on every replica, in every process, after any restore."""

import os
import subprocess
import sys
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorker_core.jobs.levels import LEVELS
from quorker_core.jobs.store import JobStore
from quorker_sim.oracles.store_invariants import check_store, check_successors
from quorker_sim.workloads.store_alone.traffic import apply_item
from tests.support.drawn_logs import drawn_log, drawn_store

pytestmark = pytest.mark.slow

PRINT_DIGEST = """
from tests.support.drawn_logs import drawn_store
print([drawn_store(seed).digest().hex() for seed in range(3)])
"""


@settings(deadline=None, max_examples=settings().max_examples // 12)
@given(st.integers(0, 2**32), st.sampled_from([*LEVELS]))
def test_replica_restored_from_a_snapshot_at_any_point_stays_equal(seed: int, level: int) -> None:
    store, replica, dice = JobStore(level=level), JobStore(level=level), Random(seed)
    for item in drawn_log(seed, store, 120):
        before = JobStore.restore(replica.snapshot().chunks())
        assert apply_item(replica, item) == store.outcome
        check_store(store)
        check_successors(before, replica)
        # Format level 5 has wrong counts that no snapshot contains.
        if dice.random() < 0.3 and not store.queues.tenants.miscounts:
            replica = JobStore.restore(replica.snapshot().chunks(dice.choice((1, 100, 65536))))
    assert replica.digest() == store.digest()


@pytest.mark.parametrize("other_seed", ["0", "12345"])
def test_digest_does_not_depend_on_the_hash_seed(other_seed: str) -> None:
    environment = {**os.environ, "PYTHONHASHSEED": other_seed}
    found = subprocess.run(
        [sys.executable, "-c", PRINT_DIGEST], env=environment, capture_output=True, text=True, check=True
    )
    assert found.stdout.strip() == str([drawn_store(seed).digest().hex() for seed in range(3)])


@pytest.mark.parametrize("level", LEVELS)
def test_queries_and_due_checks_do_not_change_the_store(level: int) -> None:
    store, quiet = JobStore(level=level), JobStore(level=level)
    for item in drawn_log(3, store):
        apply_item(quiet, item)
        for later in (0, 10**4, 10**9):
            store.due(store.lt + later, store.wt + later)
        store.next_due()
    assert quiet.digest() == store.digest()
