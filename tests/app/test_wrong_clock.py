"""A member whose wall clock was an hour ahead is set right while it runs, or before it restarts."""

import time
from queue import SimpleQueue

import pytest

from quorker import App, Retry, current_job

HOUR_NS = 3600 * 10**9
real = time.time_ns

app = App("clock")
failed = []
beats = SimpleQueue()


@app.task
async def later():
    return "done"


@app.task(retry=Retry(max=1, delays=[1]))
async def flaky():
    failed.append(None)
    if len(failed) % 2:
        raise ConnectionError("once")
    return "done"


@app.recurring(every=1)
@app.recurring("* * * * * *", id="by-cron")
@app.task
async def beat():
    beats.put(current_job.recurring_id)


def follow():
    """Wait until both schedules have fired at least three times."""
    heard = []
    while min(heard.count("beat"), heard.count("by-cron")) < 3:
        heard.append(beats.get(timeout=30))


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
def test_delayed_jobs_and_retries_run_on_time_after_a_fast_clock_is_corrected(
    tmp_path, monkeypatch, restarts
):
    monkeypatch.setattr(time, "time_ns", lambda: real() + HOUR_NS)
    with app.node(tmp_path, workers=2):
        follow()
        ids = [later.using(delay=1).enqueue().id, flaky.enqueue().id]
        if not restarts:
            monkeypatch.setattr(time, "time_ns", real)
            assert [app.job(each).result(timeout=30) for each in ids] == ["done", "done"]
            follow()
    if restarts:
        monkeypatch.setattr(time, "time_ns", real)
        with app.node(tmp_path, workers=2):
            assert [app.job(each).result(timeout=30) for each in ids] == ["done", "done"]
            follow()
