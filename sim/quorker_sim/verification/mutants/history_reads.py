"""Plants bugs that make the answer to a query depend on whether its jobs are in the history."""

from dataclasses import replace
from typing import Final

from quorker_core.history import reads
from quorker_core.history.archive import Archive
from quorker_core.history.counts import DiskCounts
from quorker_core.jobs.queries import catalogue, search
from quorker_core.jobs.queries.rows import Fields
from quorker_core.jobs.records.job_map import JobMap
from quorker_core.jobs.records.lifecycle import FAILED
from quorker_core.jobs.tables import Tables
from quorker_sim.oracles.general.copies import SAME_ANSWERS
from quorker_sim.verification.mutants.cases import reads_with_a_history
from quorker_sim.verification.mutants.mutant import Argument, Original, around, bug, instead

# pyright: reportPrivateUsage=false


def _without_failed(
    added_to: Original, counts: DiskCounts, answer: Argument, name: str, args: object
) -> object:
    sums: Argument = added_to(counts, answer, name, args)
    return sums | {"failed": sums["failed"] - counts.states[FAILED]} if name == "statistics" else sums


def _as_exact(added_to: Original, counts: DiskCounts, *args: object) -> object:
    return added_to(counts._replace(uncertain=0), *args)


def _sample_from_memory(plan: Original, tables: Tables, name: str, args: Fields) -> object:
    """Use the history only for the total if the memory has enough jobs for the sample."""
    figures = catalogue.run(tables, name, args)
    read: Argument = plan(tables, name, args)

    def read_total(archive: Archive) -> object:
        return figures | {"total": read(archive)["total"]}

    return read_total if figures["sampled"] == args["sample"] else read


def _with_outdated_spared(frozen_map: Original, jobs: JobMap) -> object:
    copy: Argument = frozen_map(jobs)
    copy.recent |= {
        job.id: replace(job, current=job.states[0]) for job in jobs._spared.values() if job.states
    }
    return copy


# fmt: off
READS: Final = (
    bug("statistics-miss-failed-jobs-on-disk", "The number of failed jobs leaves out those in the history.",
        around(DiskCounts, "added_to", _without_failed),
        oracles=(SAME_ANSWERS,), budget=4, case=reads_with_a_history, known="quorker 0.12.0"),
    bug("counts-hide-a-gap", "A member whose history has a gap gives its counts as exact.",
        around(DiskCounts, "added_to", _as_exact),
        oracles=(SAME_ANSWERS,), budget=4, case=reads_with_a_history, known="quorker 0.12.0"),
    bug("task-sample-prefers-the-memory", "The newest jobs of a task are those in memory, however old they are.",
        around(reads._PLANNERS, "task_figures", _sample_from_memory),
        oracles=(SAME_ANSWERS,), budget=4, case=reads_with_a_history, known="quorker 0.12.0"),
    bug("search-of-the-history-ignores-states", "With a history, a search walks all jobs of a task to find few failed ones.",
        instead(search, "sort_order", lambda _, wanted: search.CREATED if wanted.task else search.CHANGED),
        oracles=(SAME_ANSWERS,), budget=4, case=reads_with_a_history, known="quorker 0.12.0"),
    bug("batch-graph-ignores-the-history", "The graph of a batch lacks its jobs in the history.",
        instead(reads._PLANNERS, "batch_graph", None),
        oracles=(SAME_ANSWERS,), budget=4, case=reads_with_a_history, known="quorker 0.12.0"),
    bug("parent-elsewhere-counts-as-expired", "A job shows no state of its parent if only one of the two is in memory.",
        instead(reads._PLANNERS, "job_details", reads._one_job),
        oracles=(SAME_ANSWERS,), budget=4, case=reads_with_a_history, known="quorker 0.12.0"),
    bug("key-holder-on-disk-has-no-task", "The holder of a unique key is not found by its task once it is in the history.",
        instead(reads._PLANNERS, "unique_key_holder", None),
        oracles=(SAME_ANSWERS,), budget=4, case=reads_with_a_history, known="quorker 0.12.0"),
    bug("borrower-reads-an-empty-store", "A query that names a job in the history is answered without the leases.",
        instead(reads._PLANNERS, "borrower", reads._one_job),
        oracles=(SAME_ANSWERS,), budget=4, case=reads_with_a_history, known="quorker 0.12.0"),
    bug("reads-of-the-history-see-outdated-spared-jobs", "A read of memory and disk sees each spared job in its first state.",
        around(JobMap, "frozen_map", _with_outdated_spared),
        oracles=(SAME_ANSWERS,), budget=4, case=reads_with_a_history),
)
# fmt: on
