"""The default number of workers follows the CPUs that the process may use."""

import os

import pytest

from quorker.options import WorkerSettings
from quorker.runtime.cpus import usable_cpus

V1 = "5:memory:/docker/a\n4:cpu,cpuacct:/docker/a\n0::/\n"
PERIOD = {"cpu/cpu.cfs_period_us": "100000\n"}


@pytest.mark.parametrize(
    ("cgroups", "files", "cpus"),
    [
        (None, {}, 8),
        ("0::/\n", {"cpu.max": "max 100000\n"}, 8),
        ("0::/\n", {"cpu.max": "150000 100000\n"}, 2),
        ("0::/\n", {"cpu.max": "10000 100000\n"}, 1),
        ("0::/\n", {"cpu.max": "6400000 100000\n"}, 8),
        ("0::/pod/app\n", {"pod/cpu.max": "300000 100000\n", "pod/app/cpu.max": "400000 100000\n"}, 3),
        (V1, {"cpu/cpu.cfs_quota_us": "200000\n", **PERIOD}, 2),
        (V1, {"cpu/cpu.cfs_quota_us": "-1\n", **PERIOD}, 8),
    ],
)
def test_quota_of_a_cgroup_limits_the_cpus(tmp_path, monkeypatch, cgroups, files, cpus):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(8)), raising=False)
    texts = {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    for name, text in (texts | ({"proc/self/cgroup": cgroups} if cgroups else {})).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert usable_cpus(str(tmp_path)) == cpus


def test_default_number_of_workers_depends_on_the_cpu_affinity(monkeypatch):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {3}, raising=False)
    assert WorkerSettings.default_slots() == 5
