"""The store with a primary and a backup keeps its promise, and each planted bug breaks it."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

EXAMPLE = Path(__file__).resolve().parents[3] / "examples/primary_backup"


@pytest.fixture
def bugs(monkeypatch):
    monkeypatch.syspath_prepend(EXAMPLE)
    import bugs

    yield bugs
    del sys.modules["bugs"], sys.modules["store"]


def test_primary_backup_store_loses_no_acknowledged_write(bugs):
    search = sys.modules["store"].simulation.search(seeds=40)
    assert search.failure is None
    assert search.calls["ok"] >= 400


@pytest.mark.sim_self_test
@pytest.mark.parametrize(
    ("name", "writes", "shown"),
    [
        # The power cut keeps the second record but not the first, which takes two writes.
        ("missing_fsync", 2, "n2      loses power, and unsynced changes of log"),
        ("trusted_read", 1, "n1      fdatasync log fails"),
        ("early_answer", 1, "n2 lacks 1 acknowledged writes"),
    ],
)
def test_planted_bug_is_found_and_explained(bugs, name, writes, shown):
    small = getattr(bugs, name).search(seeds=60).failure.shrink()
    assert [step.name for step in small.case.custom].count("Writes") == writes
    assert shown in small.explain()
