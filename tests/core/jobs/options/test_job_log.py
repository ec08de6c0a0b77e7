"""Progress and log lines of running jobs: kept with the job, fenced and bounded."""

from typing import Any

import pytest

from quorker_core.errors import Rejected
from quorker_core.jobs.commands.catalogue import CompleteJob, DeleteJob, FailJob, RequeueJob, WriteJournal
from quorker_core.jobs.commands.job_log import CHARS_MAX, LINE_CHARS_MAX, LINES_MAX
from quorker_core.jobs.commands.new_job import NewJob, RetryPolicy
from quorker_core.jobs.records.limits import StoreLimits
from tests.support.lone_store import LoneStore

DAY_MS = 24 * 3600 * 1000


@pytest.fixture
def lone() -> LoneStore:
    return LoneStore()


def journal(lone: LoneStore, job_id: str, after: int = 0) -> Any:
    return lone.store.query("job_journal", {"job_id": job_id, "after": after})


def texts(lone: LoneStore, job_id: str) -> list[str]:
    return [line["text"] for line in journal(lone, job_id)["lines"]]


def running(lone: LoneStore, *jobs: NewJob) -> tuple[int, str, int]:
    """Return (session, job id, token) of a running job."""
    worker = lone.worker()
    (job_id,) = lone.enqueue(*jobs)
    return worker, job_id, lone.job(job_id).token


def test_job_without_progress_or_lines_has_an_empty_job_log(lone: LoneStore) -> None:
    _, job_id, _ = running(lone)
    assert journal(lone, job_id) == {"state": "Processing", "progress": None, "lines": [], "dropped": 0}
    assert not lone.store.job_logs
    assert journal(lone, "nobody") is None


def test_job_log_keeps_the_newest_progress_and_all_lines(lone: LoneStore) -> None:
    worker, job_id, token = running(lone)
    lone.do(WriteJournal(job_id, token, (1, 10, "one"), ("a",)), worker)
    lone.advance(500)
    lone.do(WriteJournal(job_id, token, (2.5, None, "")), worker)
    lone.do(WriteJournal(job_id, token, None, ("b", "c")), worker)
    found = journal(lone, job_id)
    assert found["progress"] == {"done": 2.5, "total": None, "message": "", "attempt": 1, "at_wt": lone.wt}
    assert [(line["number"], line["text"]) for line in found["lines"]] == [(1, "a"), (2, "b"), (3, "c")]
    assert [line["at_wt"] for line in found["lines"]] == [lone.wt - 500, lone.wt, lone.wt]
    assert [line["text"] for line in journal(lone, job_id, after=2)["lines"]] == ["c"]


def test_only_the_worker_that_holds_the_job_may_write_to_its_log(lone: LoneStore) -> None:
    worker, job_id, token = running(lone)
    with pytest.raises(Rejected, match="lease_lost"):
        lone.do(WriteJournal(job_id, token - 1, None, ("forged",)), worker)
    lone.do(CompleteJob(job_id, token), worker)
    with pytest.raises(Rejected, match="wrong_state"):
        lone.do(WriteJournal(job_id, token, None, ("late",)), worker)
    with pytest.raises(Rejected, match="not_found"):
        lone.do(WriteJournal("nobody", token), worker)
    assert texts(lone, job_id) == []


def test_job_log_continues_over_attempts_and_is_deleted_with_its_job(lone: LoneStore) -> None:
    worker, job_id, token = running(lone, NewJob("t", retry=RetryPolicy(1, (0,))))
    lone.do(WriteJournal(job_id, token, (1, 2, ""), ("first",)), worker)
    lone.do(FailJob(job_id, token, "E", "m", ""), worker)
    token = lone.job(job_id).token
    lone.do(WriteJournal(job_id, token, None, ("second",)), worker)
    found = journal(lone, job_id)
    assert [(line["attempt"], line["text"]) for line in found["lines"]] == [(1, "first"), (2, "second")]
    assert found["progress"]["attempt"] == 1
    lone.do(DeleteJob(job_id))
    lone.do(RequeueJob(job_id))
    lone.do(DeleteJob(job_id))
    assert texts(lone, job_id) == ["first", "second"]
    lone.pass_time(2 * DAY_MS)
    assert journal(lone, job_id) is None
    assert not lone.store.job_logs


def test_oldest_lines_are_dropped_and_counted(lone: LoneStore) -> None:
    worker, job_id, token = running(lone)
    lone.do(WriteJournal(job_id, token, None, tuple(map(str, range(LINES_MAX)))), worker)
    lone.do(WriteJournal(job_id, token, None, ("new", "newer")), worker)
    found = journal(lone, job_id)
    assert len(found["lines"]) == LINES_MAX
    assert found["dropped"] == 2
    assert (found["lines"][0], found["lines"][-1]["number"]) == (
        {"number": 3, "text": "2", "attempt": 1, "at_wt": lone.wt},
        LINES_MAX + 2,
    )
    assert journal(lone, job_id, after=2)["dropped"] == 0


def test_long_log_lines_push_out_more_old_lines(lone: LoneStore) -> None:
    worker, job_id, token = running(lone)
    lone.do(WriteJournal(job_id, token, None, ("x" * LINE_CHARS_MAX,) * 100), worker)
    kept = CHARS_MAX // LINE_CHARS_MAX
    found = journal(lone, job_id)
    assert (len(found["lines"]), found["dropped"]) == (kept, 100 - kept)


def test_lines_dropped_by_the_worker_are_counted(lone: LoneStore) -> None:
    worker, job_id, token = running(lone)
    lone.do(WriteJournal(job_id, token, None, ("a", "b")), worker)
    lone.do(WriteJournal(job_id, token, None, ("z",), 1000), worker)
    found = journal(lone, job_id)
    assert found["dropped"] == 1002
    assert [(line["number"], line["text"]) for line in found["lines"]] == [(1003, "z")]


def test_full_store_refuses_job_log_lines(lone: LoneStore) -> None:
    full = LoneStore(StoreLimits(max_state_bytes=4000))
    worker, job_id, token = running(full)
    full.do(WriteJournal(job_id, token, None, ("x" * 1000,) * 3), worker)
    with pytest.raises(Rejected, match="store_full"):
        full.do(WriteJournal(job_id, token, None, ("x",)), worker)
    full.do(CompleteJob(job_id, token), worker)


@pytest.mark.parametrize("amount", [2**63, float("inf"), float("nan")])
def test_progress_that_is_too_large_or_no_number_is_refused(lone: LoneStore, amount: float) -> None:
    worker, job_id, token = running(lone)
    with pytest.raises(Rejected, match="must be a finite number"):
        lone.do(WriteJournal(job_id, token, (amount, None, "")), worker)
