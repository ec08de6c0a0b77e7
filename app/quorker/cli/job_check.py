"""`quorker job check` checks the unfinished jobs against the code that is to be deployed."""

import os
import sys
from collections import Counter
from collections.abc import Sequence
from contextlib import redirect_stdout
from functools import partial
from pathlib import Path
from typing import Annotated

import trio

from quorker.admin.reads import run
from quorker.application import App, load_app
from quorker.cli.options import ClientOptions, shared
from quorker.cli.output import print_result
from quorker.cli.resources import note_machine
from quorker.cli.values import option
from quorker.durable.checking import SavedJob, check_job, pack_jobs, read_unfinished, unpack_jobs
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, InvalidInput


def check(
    app: Annotated[str, shared("APP", "The app with the new code, as MODULE:app.")],
    *,
    save: Annotated[Path | None, option("Also write the jobs and their step records to this file.")] = None,
    source: Annotated[
        Path | None, option("Read the jobs from a saved file, without a cluster.", "--from")
    ] = None,
    strict: Annotated[bool, option("Exit with 1 after a warning too.")] = False,
    client: ClientOptions = ClientOptions(),
) -> int:
    """Check that unfinished jobs can run, continue and be undone with this code.

    Their arguments are converted here, and durable jobs are replayed. No task or step runs, and the
    cluster is not changed. The exit code is 1 if a job does not fit its task, has a field that this
    code does not know, or does not match its step records. A warning names a removed or changed
    call whose step record could be given to an equal call later in the job. The records cannot show
    whether such a call will follow.
    """
    with redirect_stdout(sys.stderr):  # Keep what the app prints out of standard output.
        loaded = load_app(app)
        jobs = trio.run(_read, loaded, client) if source is None else _load(source)
        verdicts = [check_job(loaded, job) for job in jobs]
    if save is not None:
        _save(save, jobs)
    checked = [(job.grant.task, verdict) for job, verdict in zip(jobs, verdicts, strict=True)]
    versions = _tally("version", [(job.grant.task, job.version) for job in jobs if job.version])
    ignored = _tally("place", [(task, place) for task, each in checked for place in each.ignored])
    warnings = _tally("warning", [(task, text) for task, each in checked for text in each.warnings])
    mismatches = [
        {"id": job.grant.job_id, "task": job.grant.task, "problem": problem}
        for job, (problem, _, _) in zip(jobs, verdicts, strict=True)
        if problem
    ]
    warned = sum(bool(each.warnings) for each in verdicts)
    print_result(
        client.output,
        {
            "checked": len(jobs),
            "versions": versions,
            "mismatches": mismatches,
            "ignored": ignored,
            "warnings": warnings,
        },
        *map("{task}, version {version}: {jobs} unfinished".format_map, versions),
        *map("{task}: the code no longer calls {place}, recorded by {jobs} of its jobs".format_map, ignored),
        *map(
            "warning for {jobs} jobs of {task}: {warning}. To be safe, guard the change with a version".format_map,
            warnings,
        ),
        *map("{id} ({task}): {problem}".format_map, mismatches),
        f"{len(jobs) - len(mismatches)} of {len(jobs)} jobs match this code"
        + (f", {warned} of them with a warning" if warned else ""),
    )
    return EXIT_REFUSED if mismatches or (strict and warnings) else EXIT_OK


def _tally(name: str, pairs: Sequence[tuple[str, str | int]]) -> list[dict[str, object]]:
    """Count equal pairs of task and value, and return a row for each distinct pair. `name` is the
    key of the value in the row."""
    return [
        {"task": task, name: value, "jobs": jobs} for (task, value), jobs in sorted(Counter(pairs).items())
    ]


async def _read(app: App, client: ClientOptions) -> list[SavedJob]:
    async with client.connect() as connection:
        await note_machine(connection)
        return await run(connection, read_unfinished(app))


def _load(path: Path) -> list[SavedJob]:
    try:
        return unpack_jobs(path.read_bytes())
    except (OSError, InvalidInput) as error:
        raise InvalidInput(f"cannot read {path}: {error}: give a file that --save has written") from None


def _save(path: Path, jobs: list[SavedJob]) -> None:
    try:
        with open(path, "wb", opener=partial(os.open, mode=0o600)) as file:
            file.write(pack_jobs(jobs))
    except OSError as error:
        raise InvalidInput(f"cannot write {path}: {error.strerror}") from None
