"""A cluster gets an identity with level 7, and a new cluster does not repeat earlier ids."""

import pytest

from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob
from quorker_core.jobs.kernel.state import IDENTITY_BYTES
from quorker_core.jobs.levels import NEWEST
from quorker_core.jobs.records.jobs import index_of, number_of
from quorker_core.jobs.store import JobStore
from quorker_core.member.backup import apply_log_tail, log_tail_chunks
from quorker_core.member.founding import draw_founding
from quorker_core.member.machine_store import HostedMachine, store_type
from quorker_core.member.restore import begin_anew, clock_position, first_position
from quorker_core.member.state_machine import StateMachine
from quorker_core.raft.messages import LEVEL, Entry

NOW = 1_800_000_000_000
YEAR = 365 * 24 * 3600 * 1000


def founded(now_wt=NOW, seed=1, entries=0):
    store = JobStore()
    store.raise_level(2, NEWEST, draw_founding(store, NEWEST, seed, now_wt))
    store.apply(3 + entries, b"")
    return store


def raise_to(cluster, level):
    assert cluster.replicas[1].raise_level(level)
    cluster.settle()
    return [replica.store for replica in cluster.replicas.values()]


def new_id(cluster):
    return number_of(cluster.submit(1, EnqueueJobs((NewJob("t"),))).value[0])


def test_members_of_a_new_cluster_share_an_identity_and_take_ids_from_the_clock(cluster):
    cluster.replicas[1].wall_ms = NOW
    (identity,) = {store.identity for store in raise_to(cluster, NEWEST)}
    assert len(identity) == 16
    assert new_id(cluster) >> 16 > clock_position(NOW).number


def test_upgraded_cluster_gets_an_identity_and_keeps_counting(cluster):
    assert {store.identity for store in raise_to(cluster, 6)} == {""}
    store, *_ = raise_to(cluster, NEWEST)
    assert store.identity
    assert index_of(new_id(cluster)) == store.applied_index < 100


def test_only_the_first_identity_counts():
    store = founded()
    before = store.identity, store.token_offset
    store.raise_level(9, NEWEST, draw_founding(JobStore(), NEWEST, 2, NOW + YEAR))
    assert (store.identity, store.token_offset) == before
    assert draw_founding(store, NEWEST, 2, NOW) == b""


def test_successor_has_another_identity_and_higher_tokens_than_a_busy_predecessor():
    old, new = founded(entries=20_000), founded(NOW + 1_000)
    assert old.identity != new.identity != founded(NOW + 1_000, seed=2).identity
    assert old.first_future_token < new.first_future_token


def test_clock_beyond_the_last_epoch_moves_no_token():
    store = founded(NOW + 100 * YEAR)
    assert store.identity
    assert store.token_offset == 0


def test_snapshot_and_log_tail_of_a_backup_keep_the_identity_and_the_offset():
    store, replayed = founded(), JobStore()
    entry = Entry(index=2, term=1, kind=LEVEL, data=bytes([NEWEST]) + draw_founding(replayed, NEWEST, 1, NOW))
    apply_log_tail(replayed, log_tail_chunks([entry]), "backup")
    for copy in (JobStore.restore(store.snapshot().chunks()), replayed):
        assert (copy.identity, copy.token_offset) == (store.identity, store.token_offset)


def test_cluster_of_a_state_machine_keeps_its_identity_in_snapshots():
    class Empty(StateMachine):
        apply = snapshot = restore = lambda *_: None

    kind = store_type(lambda: HostedMachine(Empty, print))
    store = kind()
    store.raise_level(2, NEWEST, draw_founding(store, NEWEST, 1, NOW))
    assert kind.restore(store.snapshot().chunks()).identity == store.identity != ""


@pytest.mark.parametrize(
    ("now_wt", "epoch"), [(NOW + 5_000, None), (NOW + 5_000, 1), (NOW - 5_000, None), (0, 1)]
)
def test_restore_draws_a_new_identity_and_stays_above_the_tokens_of_a_founded_cluster(now_wt, epoch):
    store = founded()
    identity, went_on = store.identity, founded(entries=100_000).first_future_token
    first = first_position(store, NOW, now_wt, epoch)
    begin_anew(store, first)
    assert store.identity not in ("", identity)
    assert store.first_future_token > went_on
    assert (first == clock_position(now_wt)) == (now_wt > NOW)


def test_restored_cluster_at_the_first_level_gets_an_identity_and_keeps_counting():
    assert len(draw_founding(JobStore(epoch=1), NEWEST, 1, NOW)) == IDENTITY_BYTES
