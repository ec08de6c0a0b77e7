"""A process pool in a job never gets the environment of an earlier job."""

import os
import sys

import pytest

from quorker.worker.process_pools import umask
from tests.app.worker.test_app_loading import run_project

pytestmark = pytest.mark.slow

TASKS = """
    import multiprocessing, os
    from concurrent.futures import ProcessPoolExecutor
    from functools import cache
    from unittest.mock import patch
    from quorker import NO_RETRY, App

    app = App("shop")

    def look():
        return os.environ.get("CUSTOMER"), os.getppid()

    def new_pool():
        return ProcessPoolExecutor(1, multiprocessing.get_context(os.environ["METHOD"] or None))

    kept_pool = cache(new_pool)

    @app.task(retry=NO_RETRY, runs_in=os.environ["RUNS_IN"])
    def export(customer, is_kept):
        with patch.dict(os.environ, {"CUSTOMER": customer} if customer else {}):
            if is_kept:
                return *kept_pool().submit(look).result(), os.getpid()
            with new_pool() as pool:
                return *pool.submit(look).result(), os.getpid()
"""
CUSTOMERS = ("ann", "bob", None, None)


def run_exports(tmp_path, *, method="", runs_in="process", is_kept=False, opening="node('data', workers=1)"):
    """Return the customers that the pools have seen, their parents, and the jobs' processes."""
    main = f"""
        import json
        from tasks import app, export
        if __name__ == "__main__":
            with app.{opening}:
                print(json.dumps([export.enqueue(each, {is_kept}).result(100) for each in {CUSTOMERS}]))
    """
    results, _ = run_project(tmp_path, {"tasks.py": TASKS, "main.py": main}, METHOD=method, RUNS_IN=runs_in)
    return zip(*results, strict=True)


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"method": "spawn"},
        {"runs_in": "thread"},
        {"opening": "node('data', workers=1, preload=True)"},
        {"opening": "testing()"},
    ],
    ids=str,
)
def test_new_pool_has_the_environment_of_its_own_job(tmp_path, options):
    customers, parents, processes = run_exports(tmp_path, **options)
    assert customers == CUSTOMERS
    assert len({*processes}) == 1
    assert parents[2] == parents[3]  # The fork server stays while nothing changes.


@pytest.mark.parametrize("method", ["forkserver", "spawn", "fork"])
def test_kept_pool_with_the_environment_of_its_job_ends_with_its_worker_process(tmp_path, method):
    customers, _, processes = run_exports(tmp_path, method=method, is_kept=True)
    assert customers == CUSTOMERS
    assert processes[0] != processes[1] != processes[2] == processes[3]


def test_no_other_thread_can_run_while_the_umask_is_being_read():
    """Python changes threads between two instructions, so the tracer stands for a thread."""

    def trace(frame, *_):
        frame.f_trace_opcodes = True
        seen.add(os.umask(0o027))
        return trace

    seen, before, tracer = set(), os.umask(0o027), sys.gettrace()
    sys.settrace(trace)
    try:
        read = umask()
    finally:
        sys.settrace(tracer)
        seen.add(os.umask(before))
    assert (read, seen) == (0o027, {0o027})
