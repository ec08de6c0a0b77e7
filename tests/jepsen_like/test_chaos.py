"""Seeded faults really hit the members, and every run leaves its evidence."""

import json
from random import Random

import pytest

from quorker_jepsen_like.chaos import run
from quorker_jepsen_like.chaos.nemesis import ChaosFault, ChaosKind, draw_faults
from quorker_jepsen_like.real.machine import VolatileFiles
from quorker_jepsen_like.report import Observations, TimedCall, calls_of
from quorker_sim.oracles.linearizability.histories import HistoryLine, LineKind
from quorker_transport.directory.disk import lock_directory


def test_same_seed_draws_the_same_faults_and_they_include_every_kind():
    faults = draw_faults(1, len(ChaosKind))
    assert faults == draw_faults(1, len(ChaosKind)) != draw_faults(2, len(ChaosKind))
    assert {fault.kind for fault in faults} == set(ChaosKind)


def test_writes_are_readable_at_once_and_reach_the_file_only_in_a_sync(tmp_path):
    random, path, expected, torn = Random(1), tmp_path / "data" / "file", bytearray(), []
    files = VolatileFiles(lock_directory(str(path.parent)), random, lambda _: torn.append(path.read_bytes()))
    handle = files.create("file")
    for _ in range(30):
        at, data = random.randrange(9000), random.randbytes(random.randint(1, 5000))
        files.pwrite(handle, data, at)
        expected = expected.ljust(at, b"\0")
        expected[at : at + len(data)] = data
        assert files.pread(handle, 20_000, 7) == expected[7:]
    assert path.read_bytes() == b""
    files.fdatasync(handle)
    files.shutdown()
    assert torn[0] not in (b"", expected)
    assert path.read_bytes() == expected


def test_an_unanswered_call_counts_as_running_until_the_end_of_the_run():
    history = [
        (11, HistoryLine(1, LineKind.INVOKE, "put")),
        (12, HistoryLine(2, LineKind.INVOKE, "get")),
        (13, HistoryLine(2, LineKind.OK, "get")),
    ]
    assert calls_of(Observations(10, 20, history)) == [
        TimedCall("put", LineKind.INFO, 1, 9000),
        TimedCall("get", LineKind.OK, 2, 1000),
    ]


@pytest.mark.slow
def test_run_that_raises_an_exception_fails_and_still_writes_a_report(tmp_path, monkeypatch):
    async def broken(*_):
        raise RuntimeError("<no leader>")

    monkeypatch.setattr(run, "_run", broken)
    assert run.main(["--out", str(tmp_path)]) == 1
    (report,) = tmp_path.glob("*/report.html")
    assert "FAILED" in report.read_text()
    assert "&lt;no leader&gt;" in report.read_text()


@pytest.mark.slow
def test_members_survive_a_wrong_clock_a_power_cut_and_a_replacement(tmp_path):
    kinds = ChaosKind.CLOCK, ChaosKind.POWER_CUT, ChaosKind.REPLACE
    seen = run.run_seed(1, [ChaosFault(kind, 0, 0.2, 0.2, 3600) for kind in kinds], tmp_path)
    assert seen.broken == [], "\n".join(seen.details)
    assert "unsynced bytes were lost" in seen.faults[1].detail
    assert "member 4 replaced" in (tmp_path / "report.html").read_text()
    history = map(json.loads, (tmp_path / "history.jsonl").read_text().splitlines())
    assert ("enqueue", "ok") in {(line["function"], line["kind"]) for line in history}
