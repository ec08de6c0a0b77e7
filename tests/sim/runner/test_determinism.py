"""One case has one digest: after other runs, and in a process with another hash seed."""

import os
import subprocess
import sys

import pytest

from quorker_sim.runner.any_case import run_case
from quorker_sim.workloads.profiles import FILES, LONG, PROFILES, expand

SEEDS = range(40, 52)
PRINT_DIGESTS = """
from quorker_sim.runner.any_case import run_case
from quorker_sim.workloads.profiles import FILES, expand
print(*(run_case(expand(seed)).digest for seed in range(40, 52)))
print(*(run_case(expand(seed, FILES)).digest for seed in range(40, 44)))
"""


@pytest.fixture(scope="module")
def digests() -> list[str]:
    return [run_case(expand(seed)).digest for seed in SEEDS]


def test_seed_always_generates_the_same_test_case() -> None:
    assert expand(5) == expand(5) != expand(6)
    assert expand(5, LONG) != expand(5)


@pytest.mark.slow
def test_runs_differ_between_seeds(digests: list[str]) -> None:
    assert len(set(digests)) == len(digests)


@pytest.mark.slow
def test_runs_do_not_depend_on_their_order(digests: list[str]) -> None:
    again = {seed: run_case(expand(seed)).digest for seed in reversed(SEEDS)}
    assert [again[seed] for seed in SEEDS] == digests


def test_tracing_does_not_change_a_run(digests: list[str]) -> None:
    lines: list[str] = []
    assert run_case(expand(40), lines.append).digest == digests[0]
    assert any("becomes leader" in line for line in lines)


@pytest.mark.slow
@pytest.mark.parametrize("hash_seed", ["1", "4711"])
def test_run_is_the_same_in_a_process_with_another_hash_seed(digests: list[str], hash_seed: str) -> None:
    environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
    child = subprocess.run(
        [sys.executable, "-c", PRINT_DIGESTS], env=environment, capture_output=True, text=True, check=True
    )
    on_files = [run_case(expand(seed, FILES)).digest for seed in range(40, 44)]
    assert child.stdout.split() == digests + on_files


@pytest.mark.slow
def test_run_of_an_app_does_not_depend_on_the_real_user_and_host(monkeypatch) -> None:
    def digests_of(user: str, host: str) -> list[str]:
        monkeypatch.setattr("getpass.getuser", lambda: user)
        monkeypatch.setattr("platform.node", lambda: host)
        return [run_case(expand(seed, PROFILES["api"])).digest for seed in range(2)]

    assert digests_of("ann", "laptop") == digests_of("a-build-agent", "runner-17")
