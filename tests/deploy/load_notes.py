"""Reads what the app in `load` writes: the outcome of each call, and the number of each job run."""

from quorker_jepsen_like.waiting import until


def lines(path):
    return path.read_text().splitlines() if path.exists() else []


def check_all_jobs_ran(notes):
    """All calls must have succeeded, and all their jobs must run."""
    calls = dict(line.split(" ", 1) for line in lines(notes / "calls"))
    failed = {number: outcome for number, outcome in calls.items() if not outcome[0].isdigit()}
    assert failed == {}
    until(lambda: calls.keys() <= set(lines(notes / "ran")), "all jobs to run")
    print(f"{len(calls)} jobs, slowest call {max(map(float, calls.values()))} s")
