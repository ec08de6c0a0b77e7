"""Gives the verdicts that come after the user's checks."""

from collections.abc import Mapping

import trio

from quorker_sim.harness.evidence import Evidence
from quorker_sim.harness.handles import SimulatedCluster
from quorker_sim.programs.processes.caller import Caller
from quorker_sim.programs.processes.hosts import ProgramStack
from quorker_sim.programs.verdict.answering_again import Recovery
from quorker_sim.programs.verdict.before_faults import START_SECONDS, WORKING
from quorker_sim.programs.verdict.server_errors import ServerErrors
from quorker_sim.world.violation import Violation


async def judge_ending(stack: ProgramStack, cluster: SimulatedCluster, callers: Mapping[int, Caller]) -> None:
    """Fail the run for a forgotten error, an incident, or a server that does not recover."""
    errors = stack.errors
    world = stack.world
    errors.judge_tasks()
    errors.expect_all()
    errors.evidence = Evidence()  # What follows does not belong in the summary.
    incident = errors.incidents.first()
    if incident is not None and errors.incidents.may_be_starting(incident.name):
        await trio.sleep_until(START_SECONDS)  # A short run can end before a server listens.
        incident = errors.incidents.first()
    if incident is not None:
        world.fail(Violation(WORKING, incident.text, blames=incident.name))
    elif stack.hosts and not world.is_over:
        violation = None if errors.expects_timeouts else await Recovery(stack, cluster, callers).violation()
        violation = violation or await ServerErrors(stack, cluster, callers).violation()
        if violation is not None:
            world.fail(violation)
