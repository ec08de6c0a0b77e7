"""Checks that a job which is returned for a call with a parent does not start before that parent
has ended [F6].

The check knows only the calls, the ids with which they were answered, and the grants. It does not
matter whether the job is new or a duplicate, nor which parent the store has recorded for it.
"""

from collections.abc import Callable, Container, Iterator
from typing import Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import decode_command
from quorker_core.jobs.commands.outcome import ApplyResult
from quorker_core.jobs.records.lifecycle import ENDED
from quorker_core.jobs.store import JobStore
from quorker_core.packing import Decoded
from quorker_sim.oracles.general.calls import Accepted, enqueued_by
from quorker_sim.world.violation import Violation

PARENTS_FIRST: Final = "parents come first [F6]"
FROM_LEVEL: Final = 10  # Lower levels accept some chains of existing jobs that run out of order.
_RESTARTS: Final = (c.RequeueJob, c.RescheduleJob, c.RestoreJob, c.SetJobState, c.CreateJob, c.Transaction)


class Parents:
    """Follows the parents for which jobs must still wait. `store` must have applied each log entry
    before the entry is passed to this class. Nothing is promised about `foreign` jobs."""

    def __init__(self, store: JobStore, foreign: Container[str], note: Callable[[str], None]) -> None:
        self._store = store
        self._note = note
        self._foreign = foreign
        self._waits: set[tuple[str, str]] = set()  # a job, and a job or batch that has yet to end
        self._recorded: set[tuple[str, c.StepRecord]] = set()  # A repeated step makes no new call.

    def on_entry(self, accepted: Accepted, outcome: ApplyResult) -> None:
        promised = [wait for each in accepted for wait in self._promised_by(*each)]
        restarts = [command for command, _ in accepted if isinstance(command, _RESTARTS)]
        if restarts:
            # A job that is restarted by hand need not wait. A batch, or the parent of a new call,
            # may have ended and begun again within this entry.
            named = {getattr(command, "job_id", "") for command in restarts}
            self._waits = {
                (job, parent) for job, parent in self._waits if job not in named and _is_job(parent)
            }
        elif self._store.level >= FROM_LEVEL:
            self._waits.update(wait for wait in promised if not self._has_ended(wait[0]))
        self._waits = {
            (job_id, parent_id)
            for job_id, parent_id in self._waits
            if parent_id not in outcome.finished and not self._has_ended(parent_id)
        }
        if not self._waits.isdisjoint(promised):
            self._note("call waits for its parent")
        started = {*_started(accepted, outcome)}
        for job_id, parent_id in sorted(wait for wait in self._waits if wait[0] in started):
            if job_id not in self._foreign:
                raise Violation(
                    PARENTS_FIRST,
                    f"job {job_id} starts, but it was returned for a call that waits for {parent_id}, "
                    f"which is {self._store.state_of_parent(parent_id)}",
                    job=(job_id, parent_id),
                )
        self._waits = {wait for wait in self._waits if wait[0] not in outcome.finished}

    def _has_ended(self, reference: str) -> bool:
        state = self._store.state_of_parent(reference)
        return state is None or state in ENDED

    def _promised_by(self, command: c.Command, value: Decoded) -> Iterator[tuple[str, str]]:
        """Yield the job and the parent of each call with a parent."""
        if isinstance(command, c.WriteStep) and command.command is not None:
            record = c.step_from_wire(value[1])
            if record.state == "done" and (command.job_id, record) not in self._recorded:
                self._recorded.add((command.job_id, record))
                yield from self._promised_by(command.command, decode_command(record.value)[1])
        calls = enqueued_by(command, value)
        for spec, job_id in calls:
            if parent_id := spec.parent_id:
                yield job_id, calls[int(parent_id[1:])][1] if parent_id[0] == "#" else parent_id


def _is_job(reference: str) -> bool:
    return not reference.startswith(c.BATCH_REFERENCE)


def _started(accepted: Accepted, outcome: ApplyResult) -> Iterator[str]:
    for notice in outcome.notices:
        if isinstance(notice.payload, c.JobGrant):
            yield notice.payload.job_id
    for command, value in accepted:
        if isinstance(command, c.FetchJobs):
            yield from (c.grant_from_wire(wire).job_id for wire in value)
