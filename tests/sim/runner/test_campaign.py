"""A few seeds reach all faults of the simulator. `make verify` and `make fuzz` run more."""

from dataclasses import replace

import pytest

from quorker_sim.cases.fault_rules import DAMAGE_OF_LOGS
from quorker_sim.cases.fault_table import KINDS
from quorker_sim.cases.faults import FaultKind
from quorker_sim.cluster.generators.cases import Profile
from quorker_sim.runner.any_case import run_case
from quorker_sim.scenario_files.replay_tokens import seed_line
from quorker_sim.workloads.profiles import FILES, JOBS, SHORT, expand


def run_seeds(profile: Profile, seeds: range) -> set[str]:
    """Check that no run breaks a promise, and return the situations that the runs reached."""
    seen: set[str] = set()
    for seed in seeds:
        report = run_case(expand(seed, profile))
        assert report.violation is None, seed_line(seed, profile.name)
        seen.update(report.sometimes)
    return seen


@pytest.mark.slow
def test_campaign_reaches_all_required_rare_situations() -> None:
    """All kinds of faults must have an effect, or a clean campaign would prove little."""
    seen = run_seeds(SHORT, range(1000, 1120))
    elsewhere = {kind for kind in FaultKind if kind.startswith(("client-", "line-", "file-", "wall-"))} | {
        FaultKind.CLOCK_WRONG_FOR_GOOD,
        FaultKind.CONNECTION_DROP,
        FaultKind.DISK_LOW,
        FaultKind.DIVERGE,
        FaultKind.HOLD,
        FaultKind.THREAD_PAUSE,
        FaultKind.SILENT_CRASH,
        FaultKind.STOP,
        FaultKind.UPGRADE,
        FaultKind.DOWNGRADE,
        *DAMAGE_OF_LOGS,
    }
    wanted = {f"fault {kind}" for kind in KINDS if kind not in elsewhere}
    wanted |= {"truncated", "truncated several", "snapshot saved", "snapshot installed", "fsync failed"}
    assert wanted <= seen


@pytest.mark.slow
def test_campaign_with_simulated_files_reaches_every_file_fault_and_recovery_path() -> None:
    seen = run_seeds(FILES, range(1000, 1120))
    wanted = {f"fault {kind}" for kind in FaultKind if kind.startswith("file-")}
    wanted |= {"disk damaged", "disk broke", "recovery interrupted", "began anew", "has its say again"}
    wanted |= {"snapshot saved", "snapshot installed"}
    assert wanted <= seen


@pytest.mark.slow
def test_job_stores_on_full_disks_keep_their_guarantees() -> None:
    missing = {"fault file-full", "disk nearly full", "disk has space again"}
    profile = replace(JOBS, files_ppm=FILES.files_ppm)
    for seed in range(25):
        report = run_case(expand(seed, profile))
        assert report.violation is None, seed
        missing -= report.sometimes.keys()
        if not missing:
            return
    pytest.fail(f"no run comes to {missing}")
