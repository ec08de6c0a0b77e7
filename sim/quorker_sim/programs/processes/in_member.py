"""Runs a client and its worker inside the process of a member, as `app.node` does.

The member's own code needs the real library for its history and its recordings, and the user's
code needs the simulated one. So the user's code gets a `ProgramProcess` of its own, the member's
*guest*, which calls the member's `Node` directly. Both have the same name and clocks, and they
freeze, stop and die together. The guest has a separate disk, which faults of the data directory
leave alone.
"""

from collections.abc import Callable
from contextvars import Context
from functools import partial

from quorker.isolation.error_rule import unraised_error
from quorker.telemetry.task_logging import log_failure
from quorker.values.failure import Failure, RaisedFailure
from quorker_core.jobs.commands.catalogue import JobGrant
from quorker_sim.programs.processes.process import POWER_LOSS, ProgramProcess, here
from quorker_sim.stack_engine.history_disk import HistoryDisk
from quorker_sim.stack_engine.slow_syncs import MemberProcess
from quorker_sim.stories.events import Note
from quorker_transport.machine import running_on, this_machine
from quorker_transport.member.node import Node


class Guest(ProgramProcess):
    """Runs the user's code in the process of a member."""

    _member: MemberProcess

    def move_into(self, member: MemberProcess, node: Node) -> None:
        async def stop_with_member() -> None:
            await member.stopping.wait()
            self.stopping.set()

        self._member = member
        member.guest = self
        folder = self.world.scratch / f"{self.name}-guest"
        self.history = HistoryDisk(folder)  # Its end must not cut the power of the member's history.
        if (pump := node.own.on_alone) is not None:
            node.own.on_alone = partial(self._as_member, pump)
        self.spawn(stop_with_member)

    def _as_member(self, call: Callable[[], None]) -> None:
        with running_on(self._member.machine):
            call()

    def kill(self, how: str | Note = POWER_LOSS) -> None:
        member = self._member
        if member.is_dead:
            super().kill(how)
            return
        if self.restart_seconds is not None:
            member.restart_seconds = max(member.restart_seconds or 0, self.restart_seconds)
        Context().run(member.kill, how)

    def _tell_end(self, how: str | Note) -> None:
        """Do nothing, because the member has told it."""


def log_failure_as_guest(grant: JobGrant, failure: Failure, level: int, what: str) -> None:
    """Let the judge see the failure of a job, which a member reports in a task of its own. The
    judge reads errors from the log, but a failure such as a timeout has no error."""
    process = this_machine().devices
    guest = process.guest if isinstance(process, MemberProcess) else None
    with running_on(this_machine() if guest is None else guest.machine):
        if isinstance(failure, RaisedFailure):
            log_failure(grant, failure, level, what)
        else:
            log_failure(grant, failure._replace(trace=""), level, what)
            here().errors.on_failed_attempt(here(), unraised_error(failure.error_types, failure.message))
