"""Checks what a run says about the lines of `drawn_deploys`, from the file and its tables."""

from itertools import pairwise

from tests.sim.deployment.drawn_deploys import CALLBACK, CHAIN, MEMBERS, NEW_TASKS


def of_deploy(file, result):
    jobs = result.jobs()
    yield from of_parents(file, jobs)
    yield from of_versions(file, result, jobs)
    yield from of_pause(file, result, jobs)
    if not result.report.lessons and not any(line["kind"] == "clock-rate" for line in file["plan"]):
        yield from of_sync_tasks(file, result, jobs)


def with_argument(jobs, argument):
    return [job for job in jobs if [*(job["args"] or ())] == [argument]]


def leases_of(result, jobs, task):
    ids = {job["job"] for job in jobs if job["task"] == task}
    return sorted((each for each in result.leases() if each["what"] in ids), key=lambda each: each["from_ms"])


def of_parents(file, jobs):
    """A job starts only after its parent, or all of its batch, has ended as `on` says."""
    conditions = {op["args"][0]: op["using"]["on"] for op in file["ops"] if "on" in op.get("using", {})}
    for parent, child in (*pairwise(CHAIN), (MEMBERS, CALLBACK)):
        parents = with_argument(jobs, parent)
        for job in (each for each in with_argument(jobs, child) if each["starts_ms"]):
            if any(each["ended_ms"] is None or each["ended_ms"] > job["starts_ms"][0] for each in parents):
                yield f"{job['story_job']} starts before the end of {parents}"
            have_succeeded = all(each["state"] == "Succeeded" for each in parents)
            if not parents or conditions[child] == ("failure" if have_succeeded else "success"):
                yield f"{job['story_job']} starts on {conditions[child]} of {parents}"


def of_sync_tasks(file, result, jobs):
    """Sync tasks keep their key and their tenant's limit, also if their worker freezes [T3]."""
    for task in ("settle", "export") if "tenants" in file["cluster"] else ("settle",):
        for earlier, later in pairwise(leases_of(result, jobs, task)):
            if earlier["to_ms"] > later["from_ms"]:
                yield f"two attempts of {task} overlap: {earlier} and {later}"


def of_versions(file, result, jobs):
    """A new task starts only after the deploy, and only on one worker."""
    deploys = [line for line in file["plan"] if "app" in line]
    for lease in (each for task in NEW_TASKS for each in leases_of(result, jobs, task)):
        (line,) = deploys
        is_old = (
            lease["client"] <= file["cluster"]["workers"] if "worker" not in line else lease["client"] != 1
        )
        if is_old or lease["from_ms"] < 1000 * int(line["at"].removesuffix("s")):
            yield f"a worker without the task holds {lease}"


def of_pause(file, result, jobs):
    """No job of a paused limit is started after the pause was acknowledged."""
    if not any(op.get("paused") for op in file["ops"]):
        return
    for call in (each for each in result.calls() if (each["kind"], each["outcome"]) == ("set-rule", "ok")):
        for job in (each for each in jobs if each["task"] == "settle"):
            if any(at_ms > call["returned_ms"] for at_ms in job["starts_ms"]):
                yield f"{job['story_job']} starts although its limit is paused"
