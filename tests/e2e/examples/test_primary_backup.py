"""The store with a primary and a backup keeps its promise, and each planted bug breaks it."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from quorker_sim.campaign.shrink import describe
from quorker_sim.protocol import find, shrink, tell

pytestmark = pytest.mark.slow

EXAMPLE = Path(__file__).resolve().parents[3] / "examples/primary_backup"


@pytest.fixture
def bugs(monkeypatch):
    monkeypatch.syspath_prepend(EXAMPLE)
    import bugs

    yield bugs
    del sys.modules["bugs"], sys.modules["store"]


def test_primary_backup_store_loses_no_acknowledged_write(bugs):
    assert find(bugs.Stores, seeds=40) is None


@pytest.mark.sim_self_test
@pytest.mark.parametrize(
    ("name", "trouble", "shown"),
    [
        ("MissingFsync", "1 operations", "n2      loses power, and unsynced changes of log"),
        ("TrustedRead", "fsync-error of n1", "n1      fdatasync log fails"),
        ("EarlyAnswer", "n2", "(the link is cut)"),
    ],
)
def test_planted_bug_is_found_and_explained(bugs, name, trouble, shown):
    service = getattr(bugs, name)
    small = shrink(service, find(service, seeds=60).case)
    assert len(small.case.ops) == 1
    assert trouble in describe(small.case)
    assert shown in tell(service, small.case)
