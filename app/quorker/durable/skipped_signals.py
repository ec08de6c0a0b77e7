"""Decides what follows a wait that has skipped a signal and then timed out (decision 185).

The body must not take that for an ordinary timeout, because the sender was told that the signal had
arrived. So the job is quarantined. After its requeue, it looks into its mailbox once more, with a
wait that has no time left. That wait gets a corrected signal, or records the timeout for good.

Only the job's past states can say that it was quarantined. A step record could not, because the
worker might die between that record and the quarantine.
"""

import shlex
from typing import Final, NamedTuple

from quorker.client.gateway import QueryRequest
from quorker.client.operations import Operation
from quorker.durable.branch import Branch
from quorker.durable.run import BodyRun
from quorker.values.printable import printable
from quorker_core.jobs.records.lifecycle import QUARANTINED
from quorker_core.jobs.steps.commands import StepRecord
from quorker_core.replay import has_name, is_keyed

RECEIVE_LATE: Final = "receive late:"


class SkippedSignal(NamedTuple):
    """Describes the last signal that a `receive` has skipped. `first_place` is that of the first
    step record of this `receive`."""

    name: str
    problem: str
    first_place: str


async def looks_once_more(branch: Branch, place: str, skipped: SkippedSignal) -> bool:
    """Return whether the wait `RECEIVE_LATE` follows the wait at `place`, which has timed out.
    Quarantine the job if that timeout is new. A timeout on which a body has acted stands (W1)."""
    run = branch.run
    if run.matcher.is_behind(branch.prefix):
        return has_name(run.matcher.expected(branch.prefix), RECEIVE_LATE + skipped.name)
    timeout = run.records[place]
    if not branch.is_live or _has_later_keyed_step(run, timeout):
        return False
    # The beginning of the reason identifies the wait, also if the rest has changed or is cut off.
    heading = printable(f"{place[-300:]} has timed out after a signal that did not fit")
    with branch.uninterrupted(place):
        is_requeued = await run.read(_was_quarantined(run.grant.job_id, heading, timeout.ended_wt))
    if not is_requeued:
        run.quarantine(
            f"{heading}: {skipped.problem:.300}. Send a corrected signal, and requeue the job; without one, the "
            f"wait then times out. Or correct the type in the code, and requeue it from the step "
            f"{shlex.quote(skipped.first_place)}"
        )
    return True


def _has_later_keyed_step(run: BodyRun, timeout: StepRecord) -> bool:
    """Return whether an earlier run went on with a step that has a key, and so no order."""
    return any(
        is_keyed(each.place) and each.place not in run.matcher.reached and each.started_wt >= timeout.ended_wt
        for each in run.records.values()
    )


def _was_quarantined(job_id: str, heading: str, since_wt: int) -> Operation[bool]:
    job = yield QueryRequest("job_details", {"job_id": job_id}, "linearizable")
    return any(
        each["name"] == QUARANTINED and each["reason"].startswith(heading) and each["at_wt"] >= since_wt
        for each in (job["history"] if job else ())
    )
