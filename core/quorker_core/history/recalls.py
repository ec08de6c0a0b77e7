"""Builds the `RecallJobs` command that a member submits when a client's command needs jobs from the
history. See `jobs/history/recall.py`."""

from collections.abc import Sequence
from typing import Final

from quorker_core.history.archive import Found
from quorker_core.jobs.commands.outcome import Deferred
from quorker_core.jobs.history.commands import RECORD_BYTES_MAX, RECORDS_MAX, RecallJobs
from quorker_core.jobs.records.finished import Record
from quorker_core.jobs.tables import Tables
from quorker_core.wire.records import pack

RECALL_BYTES_MAX: Final = 3 << 20  # A recall must fit into one network message between members.


class Recall:
    """Brings the jobs that a deferred command needs from the history back into memory. `job_ids`
    lists the jobs that are still not in memory. The caller looks them up in the history as it is at
    this moment, and passes the results to `command`."""

    def __init__(self, tables: Tables, deferred: Deferred) -> None:
        self.job_ids = [job_id for job_id in deferred.job_ids if job_id not in tables.jobs]
        self._deferred = deferred
        self._as_of = tables.history.last
        self._lt = tables.lt
        # These records are outdated, but a member that missed their tombstones may still return
        # them.
        self._replaced = frozenset(tables.history.recalled)

    def can_use(self, results: Sequence[Found]) -> bool:
        """Return whether a lookup that was shared with other recalls is useful for this recall: it
        is complete, or it found at least one of this recall's jobs."""
        return all(found.is_complete for found in results) or bool(self._current(results))

    def command(self, results: Sequence[Found]) -> RecallJobs:
        """Return the command to submit. If not all records fit, the store defers the client's
        command again. If the client's command itself does not fit, it is left out, and is applied
        when the client repeats it."""
        deferred = self._deferred
        current = self._current(results)
        is_complete = all(found.is_complete for found in results)
        if not self.can_use(results):
            return failed_recall(deferred, "the history is removing expired jobs: try again")
        missing = tuple(job_id for job_id in self.job_ids if is_complete and job_id not in current)
        records = list[Record]()
        room = RECALL_BYTES_MAX - len(pack((missing, deferred.command)))
        for record in [*current.values()][:RECORDS_MAX]:
            if len(record.data) > RECORD_BYTES_MAX:
                return failed_recall(
                    deferred,
                    f"job {record.job_id} takes {len(record.data)} bytes, but at most {RECORD_BYTES_MAX} can "
                    "return from the history: enqueue a new job instead",
                )
            if not records or len(record.data) <= room:
                records.append(record)
                room -= len(record.data)
        return RecallJobs(
            session=deferred.session,
            sequence=deferred.sequence,
            command=pack(deferred.command) if room >= 0 else b"",
            as_of=self._as_of,
            numbers=tuple(record.number for record in records),
            records=tuple(record.data for record in records),
            missing=missing,
        )

    def _current(self, results: Sequence[Found]) -> dict[str, Record]:
        """Return the newest record of each job, unless it has expired or was replaced."""
        wanted = {*self.job_ids}
        records = sorted(record for found in results for record in found.records if record.job_id in wanted)
        return {
            job_id: record
            for job_id, record in {record.job_id: record for record in records}.items()
            if record.expires_lt > self._lt and record.number not in self._replaced
        }


def failed_recall(deferred: Deferred, why: str) -> RecallJobs:
    """Return the command that makes the store refuse a deferred command."""
    return RecallJobs(deferred.session, deferred.sequence, failure=why[:1000])
