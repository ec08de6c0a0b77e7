"""If the folder of the vectors is named explicitly, missing ones fail instead of skipping."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

TESTS = Path(__file__).resolve().parents[2]
USERS = (
    "core/raft/test_quorum.py",
    "core/raft/test_interaction_vectors.py",
    "jepsen_like/test_linearizability.py",
)


@pytest.mark.slow
@pytest.mark.parametrize("folder", ["empty", "missing"])
def test_pytest_stops_if_the_configured_folder_has_no_etcd_test_vectors(folder: str, tmp_path: Path) -> None:
    (tmp_path / "empty").mkdir()
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-q",
        "-p",
        "no:cacheprovider",
        *(str(TESTS / user) for user in USERS),
    ]
    environment = os.environ | {"QUORKER_VECTORS": str(tmp_path / folder)}
    ran = subprocess.run(
        command, env=environment, cwd=TESTS.parent, capture_output=True, text=True, check=False
    )
    assert ran.returncode == pytest.ExitCode.INTERRUPTED, ran.stdout
    advice = "QUORKER_VECTORS names that folder: correct it, or unset it to skip these tests"
    said = [line for line in ran.stdout.splitlines() if str(tmp_path / folder) in line and advice in line]
    assert len(said) == len(USERS), ran.stdout
