"""Members lay out the same store differently, for example after a restart. No rule may notice."""

import pytest

from quorker_core.jobs.records.job_map import JobMap
from quorker_core.jobs.store import JobStore
from quorker_core.member.log_time import batch_in, founding_in, level_in
from quorker_sim import run
from quorker_sim.cluster.cases.knobs import SizeKnobs
from quorker_sim.cluster.cases.sizes import resized
from quorker_sim.runner.any_case import build
from quorker_sim.stories.trace import Trace
from quorker_sim.workloads.profiles import PROFILES, expand

TINY = SizeKnobs(
    unpacked_jobs=1, option_sets=1, bucket_rows=2, chunk_items=2, reseal_every=1, joined_bytes=200
)
FORMS = {"Enqueued", "Succeeded", "packed later", "read"}


def chains(entries, *, restarts):
    store = JobStore()
    for entry in entries:
        if restarts and entry.index % 3 == 0:
            store = JobStore.restore(store.snapshot().chunks())
        store.history.assume_empty()
        if batch := batch_in(entry):
            store.apply(entry.index, batch)
        elif level := level_in(entry):
            store.raise_level(entry.index, level, founding_in(entry))
        yield entry.index, store.chain
    yield store.digest()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("profile", "seed"), [("long-jobs", 117), ("aimed", 0), ("tenants", 0), ("features", 0)]
)
def test_applying_a_log_gives_the_same_states_with_tiny_size_constants_and_restarts(profile, seed):
    cluster = build(expand(seed, PROFILES[profile]), Trace())
    cluster.run()
    entries = cluster.world.oracles.committed
    expected = [*chains(entries, restarts=False)]
    assert len(expected) > 20
    with resized(TINY):
        assert [*chains(entries, restarts=True)] == expected


@pytest.mark.slow
def test_drawn_runs_spare_jobs_pack_them_later_and_read_packed_ones(monkeypatch):
    reached = set()
    spare, pack_spared, read = JobMap._spare, JobMap._pack_spared, JobMap._open

    def on_spare(jobs, spared):
        reached.update(job.state for job in spared)
        spare(jobs, spared)

    def on_pack_spared(jobs, count):
        if count and jobs._spared:
            reached.add("packed later")
        pack_spared(jobs, count)

    monkeypatch.setattr(JobMap, "_spare", on_spare)
    monkeypatch.setattr(JobMap, "_pack_spared", on_pack_spared)
    monkeypatch.setattr(JobMap, "_open", lambda *stored: reached.add("read") or read(*stored))
    for seed in range(20):
        case = expand(seed, PROFILES["store"])
        if case.subject.sizes.unpacked_jobs and not reached >= FORMS:
            run(case).check()
    assert reached >= FORMS
