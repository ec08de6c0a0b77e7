"""Jobs that wait for other jobs do not keep them from running."""

from pathlib import Path

import pytest

from quorker import App

app = App("waiting-jobs")


@app.task
async def count_down(n: int) -> int:
    """Waits for a job that waits for a job, and so on."""
    return 1 + await (await count_down.aenqueue(n - 1)).aresult(30) if n else 0


@app.task(runs_in="thread")
def count_down_in_threads(n: int) -> int:
    return 1 + count_down_in_threads.enqueue(n - 1).result(30) if n else 0


@app.task(runs_in="process")
def count_down_in_processes(n: int) -> int:
    return 1 + count_down_in_processes.enqueue(n - 1).result(30) if n else 0


@app.task
async def wait_for_batch() -> int:
    async with app.batch("waited for") as batch:
        await count_down.using(batch=batch).aenqueue(0)
    return (await batch.await_ended(30)).succeeded


@pytest.mark.slow
@pytest.mark.parametrize("workers", [1, {"default": 1}])
def test_jobs_that_wait_for_other_jobs_finish_with_a_single_slot(
    tmp_path: Path, workers: int | dict[str, int]
) -> None:
    with app.node(tmp_path, workers=workers):
        jobs = count_down.enqueue(2), count_down_in_threads.enqueue(1), count_down_in_processes.enqueue(1)
        assert [job.result(60) for job in jobs] == [2, 1, 1]
        assert wait_for_batch.enqueue().result(60) == 1
