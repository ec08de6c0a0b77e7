"""`quorker demo`: its verdict, its ledger, and a small run."""

import re
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from quorker.cli import main
from quorker.demo.ledger import DemoLedger, Ending, Execution, read_ledger
from quorker.demo.verdict import Kill, judge
from quorker_core.errors import EXIT_OK
from quorker_core.jobs.queries.rows import JobDetailRow


def record(state: str, *tokens: int) -> JobDetailRow:
    """A job in this state, completed with each of these tokens."""
    history = [{"name": "Succeeded", "data": {"token": token}} for token in tokens]
    return JobDetailRow.of({"state": state, "history": [*history, {"name": "Enqueued", "data": {}}]})


def run(
    fence: int, *, node: int = 1, at: float = 0.0, attempt: int = 1, ending: Ending = "finished"
) -> Execution:
    return Execution("J", fence, attempt, node, at, at + 1 if ending else 0.0, ending)


def verdict_of(
    found: dict[str, Any] | None, runs: list[Execution], *kills: Kill
) -> tuple[int, int, int, int, bool]:
    """Return the verdict about one job: (succeeded, lost, stuck, completed twice, passed)."""
    judged = judge(["J"], {"J": found}, runs, kills)
    return judged.succeeded, judged.lost, judged.stuck, judged.completed_twice, judged.is_good


def test_job_that_ran_once_and_succeeded_passes_the_demo() -> None:
    assert verdict_of(record("Succeeded", 5), [run(5)]) == (1, 0, 0, 0, True)


def test_job_missing_from_the_store_counts_as_lost() -> None:
    assert verdict_of(None, [run(5)]) == (0, 1, 0, 0, False)


def test_succeeded_job_counts_as_lost_if_no_finished_execution_was_recorded() -> None:
    assert verdict_of(record("Succeeded", 5), []) == (1, 1, 0, 0, False)
    assert verdict_of(record("Succeeded", 5), [run(5, ending="")]) == (1, 1, 0, 0, False)
    assert verdict_of(record("Succeeded", 6), [run(5)]) == (1, 1, 0, 0, False)


@pytest.mark.parametrize("state", ["Enqueued", "Scheduled", "Processing", "Awaiting"])
def test_unfinished_job_counts_as_stuck(state: str) -> None:
    assert verdict_of(record(state), []) == (0, 0, 1, 0, False)


def test_failed_job_fails_the_demo() -> None:
    assert verdict_of(record("Failed"), []) == (0, 0, 0, 0, False)


def test_job_that_was_completed_twice_fails_the_demo() -> None:
    assert verdict_of(record("Succeeded", 5, 9), [run(5), run(9)]) == (1, 0, 0, 1, False)


def repeats(runs: list[Execution], *kills: Kill) -> dict[str, int]:
    return judge(["J"], {"J": record("Succeeded", runs[-1].fence)}, runs, kills).repeats


def test_demo_gives_a_reason_for_each_job_that_ran_twice() -> None:
    killed = run(5, node=2, at=10, ending="")
    assert repeats([killed, run(9, at=12)], Kill(2, 11)) == {"node 2 was killed during the run": 1}
    unheard = run(5, node=2, at=10)
    assert repeats([unheard, run(9, at=12)], Kill(2, 11)) == {
        "node 2 was killed before a majority knew the result": 1
    }
    assert repeats([run(5, ending="stopped"), run(9, at=2)]) == {
        "released by node 1, which lost its connection": 1
    }
    assert repeats([killed, run(9, at=12)], Kill(2, 3), Kill(1, 11)) == {
        "taken from node 2 for no visible reason": 1
    }


def test_retry_after_a_failure_is_not_counted_as_running_twice() -> None:
    judged = judge(["J"], {"J": record("Succeeded", 9)}, [run(5, ending="failed"), run(9, attempt=2)], [])
    assert (judged.retried, judged.repeated, judged.repeats) == (1, 0, {})


def test_demo_table_shows_every_count() -> None:
    runs = [run(5, node=2, at=10, ending=""), run(9, at=12)]
    lines = judge(["J"], {"J": record("Succeeded", 9)}, runs, [Kill(2, 11)]).lines()
    shown = {name.strip(): int(count) for name, count in (line.rsplit(maxsplit=1) for line in lines)}
    assert shown == {
        "acknowledged": 1,
        "succeeded": 1,
        "failed and retried": 0,
        "ran more than once": 1,
        "node 2 was killed during the run": 1,
        "lost": 0,
        "stuck": 0,
        "completed twice": 0,
    }


@dataclass(frozen=True, slots=True)
class Job:
    id: str
    fence: int
    attempt: int


def test_ledger_records_each_attempt_and_how_it_ended(tmp_path: Path) -> None:
    ledger = DemoLedger(str(tmp_path), 3)
    with ledger.execution(Job("A", 1, 1)):
        pass
    with pytest.raises(ValueError, match="x"), ledger.execution(Job("A", 2, 2)):
        raise ValueError("x")
    with pytest.raises(KeyboardInterrupt), ledger.execution(Job("B", 3, 1)):
        raise KeyboardInterrupt
    open_ended = ledger.execution(Job("C", 4, 1))
    open_ended.__enter__()
    found = [(run.job_id, run.fence, run.attempt, run.node, run.ending) for run in read_ledger(tmp_path)]
    assert found == [
        ("A", 1, 1, 3, "finished"),
        ("A", 2, 2, 3, "failed"),
        ("B", 3, 1, 3, "stopped"),
        ("C", 4, 1, 3, ""),
    ]


@pytest.mark.slow
@pytest.mark.essential
def test_small_demo_loses_no_job(capsys: pytest.CaptureFixture[str]) -> None:
    """Three real members run jobs while the leader is killed, then all members."""
    code = main(["demo", "--jobs", "200", "--kills", "1"])
    out, err = capsys.readouterr()
    assert code == EXIT_OK, out + err
    assert len(re.findall(r"the leader, with SIGKILL while it ran [1-9]\d* jobs?$", out, re.MULTILINE)) == 1
    assert re.search(
        r"killed all members at once while they ran [1-9]\d* jobs?; \d+ acknowledged$", out, re.MULTILINE
    )
    for name, count in (
        ("acknowledged", 200),
        ("succeeded", 200),
        ("lost", 0),
        ("stuck", 0),
        ("completed twice", 0),
    ):
        assert re.search(rf"^  {name} +{count}$", out, re.MULTILINE), out
    assert out.endswith("no job was lost, stuck or completed twice\n")
