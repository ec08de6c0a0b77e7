"""Benchmarks with a goal exit with 1 when they miss it. The one that only counts runs here."""

import importlib
import random
import re
import runpy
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


def test_benchmark_names_every_missing_server_before_it_measures(load, monkeypatch, tmp_path):
    compare = load("compare")
    monkeypatch.setattr(load("servers"), "INSTALLED", tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(compare, "measure_system", lambda *_: pytest.fail("a system was measured"))
    monkeypatch.setattr(sys, "argv", ["compare.py", "--systems", "quorker-3", "ardiq", "bullmq-3"])
    assert compare.main() == (
        "there is no redis-server: install your system's package redis-server, or micromamba; "
        "there is no valkey-server: install your system's package valkey-server, or micromamba; "
        "or choose other --systems"
    )


def report_of(load, capsys, rates):
    """Return the printed tables by their titles, for each system's sync jobs in each round."""
    rounds = [
        {
            name: {"drain": {"per_second": rate} if rate else {}}
            for name, rate in zip(rates, each, strict=True)
        }
        for each in zip(*rates.values(), strict=True)
    ]
    load("report").report(rounds)
    titled = re.split(r"^(.+):\n\n(?=\|)", capsys.readouterr().out, flags=re.MULTILINE)
    return dict(zip(titled[1::2], titled[2::2], strict=True))


def test_three_members_are_compared_with_the_best_queue_of_each_kind(load, capsys):
    rates = {
        "quorker-3": 600,
        "quorker-1": 900,
        "bullmq-3": 100,
        "pgqueuer-3": 200,
        "ardiq": 300,
        "huey": 400,
    }
    tables = report_of(load, capsys, {name: [rate] for name, rate in rates.items()})

    def rates_in(title):
        return re.findall(r"^\| .+? \| (\d+) \|", tables[title], re.MULTILINE)

    assert rates_in("Replicated queues") == ["600", "200", "100"]
    assert rates_in("Queues with one server") == ["600", "900", "300", "400"]
    ratios = tables["The figure of three members, divided by that of"]
    assert "| Sync jobs per second | 3.00 | 2.00 | 1.50 |" in ratios


@pytest.mark.parametrize(
    ("rates", "cell"),
    [
        ([7640, 7220, 7724], "7,640 (7,220\N{EN DASH}7,724)"),
        ([7640, 5000, 7724], "noisy"),
        ([7640, None, 7724], "noisy"),
    ],
)
def test_figure_is_the_median_of_all_rounds_or_else_noisy(load, capsys, rates, cell):
    table = report_of(load, capsys, {"quorker-3": rates})["Replicated queues"]
    assert f"| quorker, three members | {cell} |" in table
    assert ("Noisy: quorker, three members; Sync jobs per second: 7,6" in table) == (cell == "noisy")


def measured_by(load, monkeypatch, *arguments):
    """Return the systems and the workloads that `compare.py` would run, in their order."""
    compare, asked = load("compare"), []

    def measure_system(given, name, workloads):
        asked.append((name, *(each for each in workloads if each in given.workloads)))
        return {}

    monkeypatch.setattr(compare, "install", lambda _: None)
    monkeypatch.setattr(compare, "measure_system", measure_system)
    monkeypatch.setattr(sys, "argv", ["compare.py", *arguments])
    assert compare.main() == 0
    return asked


def test_chosen_systems_take_turns_and_get_new_servers_for_a_backlog(load, monkeypatch):
    chosen = "--rounds 2 --systems quorker-3 celery --workloads backlog bulk drain"
    assert measured_by(load, monkeypatch, *chosen.split()) == [
        *[("quorker-3", "drain", "bulk"), ("celery", "drain", "bulk")],
        *[("quorker-3", "backlog"), ("celery", "backlog")],
        *[("celery", "drain", "bulk"), ("quorker-3", "drain", "bulk")],
        *[("celery", "backlog"), ("quorker-3", "backlog")],
    ]


def test_every_workload_runs_on_this_version_and_on_the_last_release(load, monkeypatch):
    workloads = load("deployments").WORKLOADS
    asked = measured_by(load, monkeypatch, "--rounds", "1", "--workloads", *workloads)
    for system in load("regressions").DEPLOYED:
        assert sorted(each for name, *part in asked if name == system for each in part) == sorted(workloads)


def test_enqueue_that_no_replica_has_synced_is_an_error():
    confirmed = runpy.run_path(str(BENCH / "queues/waitaof.py"))["confirmed"]
    assert confirmed(["id", 1, [1, 1]]) == ["id"]
    with pytest.raises(TimeoutError, match="1 primary and 0 replicas synced"):
        confirmed(["id", 1, [1, 0]])


class NoisyMachine:
    """Draws rounds in which both versions are equal, except for `factors` by figure. A measurement
    varies by about 7 %, and one in twenty is one and a half times as bad. The speed of the machine
    varies between rounds by a factor of two."""

    def __init__(self, load, seed, factors):
        self.regressions, self.report = load("regressions"), load("report")
        self.random, self.factors = random.Random(seed), factors
        self.figures = self.report.FIGURES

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
        return {"drain": {"cpu_us": cost, "foreign_cores": 1}}

    monkeypatch.setattr(compare, "install", lambda _: None)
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


def test_only_the_part_of_a_round_that_was_unusually_slow_or_disturbed_is_repeated(load, monkeypatch, capsys):
    def drain(per_second, cores=0.0):
        return {"drain": {"per_second": per_second, "foreign_cores": cores}}

    compare, backlog = load("compare"), {"backlog": {"per_second": 900, "foreign_cores": 0}}
    rounds = [
        {"pgqueuer": drain(3200) | backlog, "celery": drain(350, cores=0.8)},
        {"pgqueuer": drain(555) | backlog, "celery": drain(340)},
    ]
    again = {("pgqueuer", False): drain(3100), ("celery", False): drain(350, cores=0.9)}
    monkeypatch.setattr(compare, "measure_system", lambda _, name, part: again[name, "backlog" in part])
    compare.repeat_disturbed(Namespace(repeats=2), rounds)
    assert rounds[1]["pgqueuer"] == drain(3100) | backlog
    assert capsys.readouterr().out.splitlines() == [
        "repeating celery in round 1, drain: other processes used 0.80 cores",
        "repeating pgqueuer in round 2, drain: it reached 555 a second, and 3,200 in another round",
        "repeating celery in round 1, drain: other processes used 0.90 cores",
        "Do not publish the figures of celery in round 1, drain: other processes used 0.90 cores",
    ]


@pytest.mark.slow
def test_fairness_benchmark_passes_on_a_small_store(load: Load) -> None:
    fairness = load("fairness")
    assert fairness.small_tenant_is_next("a shared rate", 100)
    assert fairness.group_opens_in_pieces(600)


@pytest.mark.parametrize(
    ("cost_ms", "code"),
    [(lambda size: 50 + size, 0), (lambda size: size + size**2 / 100, 1), (lambda size: size**2 / 10**5, 0)],
    ids=["linear", "quadratic", "negligible"],
)
def test_feature_whose_items_cost_more_in_a_large_input_fails_the_benchmark(load, monkeypatch, cost_ms, code):
    feature_growth = load("feature_growth")

    def group(size):
        yield "work", lambda: cost_ms(size)

    monkeypatch.setattr(feature_growth, "cpu_ms", lambda work: work())
    assert feature_growth.count_growing({"group": (group, 10)}, None) == code
