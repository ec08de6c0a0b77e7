"""The store with a primary and a backup keeps its promise, and each planted bug breaks it."""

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


@pytest.mark.parametrize(
    ("name", "shown"),
    [
        ("missing_fsync", "n2      loses power, and unsynced changes of log"),
        ("trusted_read", "n1      fdatasync log fails"),
        ("early_answer", "n2 lacks 1 acknowledged writes"),
    ],
)
def test_planted_bug_is_found_and_explained(bugs, name, shown):
    failure = getattr(bugs, name).search(seeds=60).failure
    assert failure is not None
    if name != "early_answer":  # Some of their failures need several writes, but the saved ones do not.
        failure = getattr(bugs, name).run(Path(__file__).with_name(f"{name}.toml"))
    small = failure.shrink()
    assert [step.name for step in small.case.subject.custom].count("Writes") == 1
    assert shown in small.explain()
