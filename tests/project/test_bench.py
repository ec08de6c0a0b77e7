"""Benchmarks with a goal exit with 1 when they miss it. The one that only counts runs here."""

from __future__ import annotations

import importlib
import random
import subprocess
import sys
from argparse import Namespace
from collections.abc import Callable
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

BENCH = Path(__file__).parents[2] / "bench"


Load = Callable[[str], ModuleType]


@pytest.fixture
def load(monkeypatch: pytest.MonkeyPatch) -> Load:
    """Imports a benchmark."""
    monkeypatch.setattr(sys, "path", [str(BENCH), *sys.path])
    return importlib.import_module


@pytest.mark.parametrize(
    ("late_ms", "code", "line"),
    [
        ([20.0, 49.0, 10.0], 0, ""),
        (
            [20.0, 120.0, 10.0],
            1,
            "missed: snapshot, follower: the loop was 120 ms late; the goal is less than 50 ms",
        ),
    ],
)
def test_event_loop_stalls_during_snapshots_fail_the_benchmark(
    load: Load,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    late_ms: list[float],
    code: int,
    line: str,
) -> None:
    left = iter(late_ms)

    def measure_round(*_: Any) -> dict[str, dict[str, float]]:
        quiet = {key: {"late_max_ms": 10.0} for key in large_store.PHASES_WITH_GOAL}
        small = {"leader_extra_mib": 20.0, "command_peak_mib": 40.0}
        return {**quiet, "backup": small, "snapshot, follower": {"late_max_ms": next(left)}}

    large_store = load("large_store")
    monkeypatch.setattr(large_store, "measure_round", measure_round)
    monkeypatch.setattr(sys, "argv", ["large_store.py", "--rounds", str(len(late_ms))])
    assert large_store.main() == code
    assert [each for each in capsys.readouterr().out.splitlines() if each.startswith("missed")] == [line][
        :code
    ]


def test_backup_that_holds_the_whole_store_in_memory_fails_the_benchmark(load: Load) -> None:
    rounds = [{"backup": {"leader_extra_mib": 97.0, "command_peak_mib": 137.0}}]
    assert load("large_store").missed_memory(rounds, 300_000) == [
        "missed: leader_extra_mib of a backup is 97; the bound is 37",
        "missed: command_peak_mib of a backup is 137; the bound is 64",
    ]


@pytest.mark.slow
def test_cost_that_grows_with_the_store_fails_the_benchmark(
    load: Load, capsys: pytest.CaptureFixture[str]
) -> None:
    growth = load("growth")
    small = growth.with_jobs(2_000).measure_all()
    assert growth.with_queues(10).measure_jobs().keys() < small.keys()
    assert growth.compare("jobs", {1: lambda: small, 2: lambda: small})
    assert not growth.compare("jobs", {1: lambda: small, 2: lambda: small | {"status": 3 * small["status"]}})
    assert [line.split()[0] for line in capsys.readouterr().out.splitlines() if "GROWS" in line] == ["status"]


@pytest.mark.slow
def test_job_needs_no_more_calls_messages_bytes_and_fsyncs_than_budgeted() -> None:
    count = [sys.executable, BENCH / "job_costs.py"]
    done = subprocess.run(count, check=False, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def test_exceeded_budget_fails_the_job_cost_check(load: Load, capsys: pytest.CaptureFixture[str]) -> None:
    job_costs = load("job_costs")
    counted = {
        key: {what: most for what, (_, most) in budget.items()} for key, budget in job_costs.BUDGETS.items()
    }
    assert job_costs.report(counted) == 0
    counted[1, "leader"]["fsyncs"] += 1
    assert job_costs.report(counted) == 1
    exceeded = [line.split() for line in capsys.readouterr().out.splitlines() if "EXCEEDED" in line]
    assert exceeded == [["1", "leader", "fsyncs", "3.0", "2", "2", "EXCEEDED"]]


def test_error_for_a_missing_redis_says_how_to_install_it(load, monkeypatch, tmp_path):
    servers = load("servers")
    monkeypatch.setattr(servers, "INSTALLED", tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(
        servers.CannotInstall, match="there is no redis-server: install your system's package"
    ):
        servers.install_program("redis-server", "redis-server")


def test_benchmark_is_compared_with_the_best_other_system_of_the_same_round(load, capsys):
    rates = {"celery": 100, "huey": 200, "quorker-1": 900, "quorker-3": 280}
    load("report").report([{name: {"drain": {"per_second": rate}} for name, rate in rates.items()}])
    assert "| sync jobs /s against the fastest peer | 1.40 |" in capsys.readouterr().out


class NoisyMachine:
    """Draws rounds in which both versions are equal, except for `factors` by figure. A measurement
    varies by about 7 %, and one in twenty is one and a half times as bad. The speed of the machine
    varies between rounds by a factor of two."""

    def __init__(self, load, seed, factors):
        self.regressions, self.report = load("regressions"), load("report")
        self.random, self.factors = random.Random(seed), factors
        self.figures = [name for columns in self.report.TABLES.values() for name in columns.values()]

    def measure(self, _, workloads):
        found, base = {}, self.random.uniform(100, 200)
        for name in self.figures:
            workload, figure = name.split()
            pair = self.regressions.EMBEDDED if workload == "trio" else self.regressions.DEPLOYED
            for system, factor in zip(pair, (self.factors.get(name, 1), 1), strict=True):
                noise = self.random.lognormvariate(0, 0.07) * (1.5 if self.random.random() < 0.05 else 1)
                cost = base * factor * noise
                if workload in workloads:
                    own = found.setdefault(system, {}).setdefault(workload, {})
                    own[figure] = 1 / cost if figure == "per_second" else cost
        return found

    def verdict(self):
        workloads = [name.split()[0] for name in self.figures]
        return self.regressions.find_regressions([self.measure(n, workloads) for n in range(3)], self.measure)


def test_noise_is_no_regression(load):
    assert [NoisyMachine(load, seed, {}).verdict() for seed in range(50)] == [[]] * 50


@pytest.mark.parametrize("figure", ["drain per_second", "model-200 cpu_us", "trio per_second"])
@pytest.mark.slow
def test_planted_slowdown_is_a_regression_and_a_speed_up_is_not(load, figure):
    factors = {figure: 1.5, "bulk per_second": 0.5}
    verdicts = [NoisyMachine(load, seed, factors).verdict() for seed in range(50)]
    assert all(each in ([], [figure]) for each in verdicts)
    assert verdicts.count([figure]) >= 45  # two outliers of the release can hide it


@pytest.mark.parametrize(
    ("costs", "further_rounds", "code"),
    [
        ([1.1, 1.1, 3.0], 0, 0),
        ([1.5, 1.5, 1.0, 1.0, 1.0], 2, 0),
        ([1.5] * 7 + [0.9] * 2, 6, 0),
        ([1.25] * 8 + [0.9], 6, "Worse than {}: drain cpu_us"),
    ],
)
def test_benchmark_fails_only_if_further_rounds_confirm_a_regression(
    load, monkeypatch, costs, further_rounds, code
):
    compare, left, asked = load("compare"), iter(costs), []

    def measure_system(given, name, _):
        asked.append((name, given.workloads))
        cost = next(left) if name == "quorker-3" else 0.01 if name == "huey" else 1
        return {"drain": {"cpu_us": cost}, "machine": {"foreign_cores": 1}}

    monkeypatch.setattr(compare, "measure_system", measure_system)
    monkeypatch.setattr(sys, "argv", ["compare.py", "--repeats", "0", "--workloads", "drain", "bulk"])
    assert compare.main() == (code and code.format(compare.LAST_RELEASE))
    further = asked[3 * len(compare.SYSTEMS) :]
    assert sorted(further) == sorted([(name, ["drain"]) for name in compare.DEPLOYED] * further_rounds)


def test_foreign_process_that_has_ended_disturbs_the_benchmark_too(load, monkeypatch):
    disturbance = load("disturbance")
    used = Namespace(user=1, system=1, children_user=0, children_system=0)
    shell = Namespace(pid=-1, ppid=lambda: 1, status=lambda: "sleeping", cpu_times=lambda: used)
    monkeypatch.setattr(disturbance.psutil, "process_iter", lambda: [shell])
    monkeypatch.setattr(disturbance.psutil, "cpu_times", lambda: Namespace(steal=0))
    others = disturbance.ForeignLoad()
    assert others.cores() == 0
    used.children_user = 5
    assert others.cores() > 0


def test_benchmark_of_a_system_is_repeated_if_it_was_unusually_slow_or_disturbed(load, monkeypatch, capsys):
    def figures(per_second, cores=0.0):
        return {"drain": {"per_second": per_second}, "machine": {"foreign_cores": cores}}

    compare = load("compare")
    rounds = [
        {"pgqueuer": figures(3200), "celery": figures(350, cores=0.8)},
        {"pgqueuer": figures(555), "celery": figures(340)},
    ]
    again = {"pgqueuer": figures(3100), "celery": figures(350, cores=0.9)}
    monkeypatch.setattr(compare, "measure_system", lambda _, name, folder: again[name])
    compare.repeat_disturbed(Namespace(repeats=2, folder=None), rounds)
    assert rounds[1]["pgqueuer"] == figures(3100)
    assert capsys.readouterr().out.splitlines() == [
        "repeating celery of round 1: other processes used 0.80 cores",
        "repeating pgqueuer of round 2: drain reached 555 a second, and 3,200 in another round",
        "repeating celery of round 1: other processes used 0.90 cores",
        "Do not publish these figures. celery was disturbed in round 1: other processes used 0.90 cores",
    ]


@pytest.mark.slow
def test_fairness_benchmark_passes_on_a_small_store(load: Load) -> None:
    fairness = load("fairness")
    assert fairness.small_tenant_is_next("a shared rate", 100)
    assert fairness.group_opens_in_pieces(600)
