"""The checks of a scenario do not decode its whole backlog after each entry."""

import pytest

from quorker_core.jobs.records.job_map import JobMap
from quorker_sim import run
from quorker_sim.oracles.general.job_groups import JobGroups
from quorker_sim.workloads.profiles import PROFILES, expand


@pytest.mark.slow
@pytest.mark.parametrize("load", [{"work": "100ms"}, {"delay": "5s"}], ids=["queued", "delayed"])
def test_lookups_for_each_job_do_not_grow_with_the_backlog(monkeypatch, load):
    lookups = []
    look_up = JobMap.__getitem__
    monkeypatch.setattr(JobMap, "__getitem__", lambda jobs, key: lookups.append(key) or look_up(jobs, key))

    def for_each_job(jobs):
        lookups.clear()
        enqueues = {"at": "1s", "kind": "enqueue", "every": "1ms", "times": jobs, **load}
        run({"cluster": {"members": 1}, "ops": [enqueues]}).check()
        return len(lookups) / jobs

    few = for_each_job(100)
    assert for_each_job(500) < 2 * few


@pytest.mark.slow
@pytest.mark.parametrize("profile", ["jobs", "tenants"])
def test_groups_have_the_jobs_that_a_scan_finds(monkeypatch, profile):
    update = JobGroups.update
    sizes = []

    def update_and_scan(groups):
        update(groups)
        scanned = {job.id for job in groups._store.jobs.values() if job.state in groups._newest}
        assert groups.jobs.keys() == scanned == {each for group in groups.groups.values() for each in group}
        sizes.append(len(scanned))

    monkeypatch.setattr(JobGroups, "update", update_and_scan)
    for seed in range(2):
        run(expand(seed, PROFILES[profile])).check()
    assert max(sizes) > 1
