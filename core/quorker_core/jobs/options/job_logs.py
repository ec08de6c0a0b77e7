"""Adds the progress and the log lines that a running job reports."""

from quorker_core.jobs.capacity import check_capacity, evict_for
from quorker_core.jobs.commands.job_log import EMPTY, WriteJournal, written
from quorker_core.jobs.commands.outcome import OK, Reply
from quorker_core.jobs.kernel.handlers import handles
from quorker_core.jobs.kernel.leases import fenced
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.sessions import Lease
from quorker_core.jobs.tables import Tables


@handles(WriteJournal)
@fenced
def write_job_log(tables: Tables, command: WriteJournal, _: Lease, job: Job) -> Reply:
    """Add progress and lines to the log of a running job. A full store refuses them."""
    refusal = check_capacity(tables, 0)
    if refusal is not None:
        return refusal
    evict_for(tables, 0)
    job_log = tables.job_logs.get(job.id, EMPTY)
    report = command.progress, command.lines, command.dropped
    tables.job_logs.put(job.id, written(job_log, *report, job.failures + 1, tables.wt))
    return OK
