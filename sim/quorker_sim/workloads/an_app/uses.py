"""Describes one drawn call of the public API, and records the commands that it sends."""

from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from quorker.client.gateway import LoopGateway, LoopRequest, SubmitEach, SubmitOne
from quorker.values.aliases import CoroutineOf
from quorker_core.errors import QuorkerError
from quorker_core.jobs.commands.catalogue import Command, DeleteJobs
from quorker_core.jobs.records.jobs import Job
from quorker_sim.workloads.an_app.calls import Options, TaskCall
from quorker_sim.workloads.an_app.program import Program
from quorker_sim.workloads.an_app.public_api import Operation
from quorker_transport.machine import running_on

UNKNOWN_ID: Final = 13 * "0"  # no job and no batch has it


class Sent(NamedTuple):
    command: Any
    reply: Any  # or the error


@dataclass(slots=True)
class Use:
    """Holds a call of `operation` on `target`. `given` has the arguments that the caller passes,
    and `calls` the calls of tasks that are among them.

    `before` has all jobs as they were when the call began. `began_wt` and `ended_wt` are the
    caller's wall times at its start and end. `outcome` is what the call has returned or raised.
    """

    program: Program
    operation: Operation
    target: Any = None
    given: Options = field(default_factory=Options)
    calls: list[TaskCall] = field(default_factory=list[TaskCall])
    before: dict[str, Job] = field(default_factory=dict[str, Job])
    began_wt: int = 0
    ended_wt: int = 0
    sent: list[Sent] = field(default_factory=list[Sent])
    outcome: Any = None

    def __getitem__(self, name: str) -> Any:
        """Return an argument or its default, or None for an option that is not given."""
        if name in self.given or name in self.operation.options:
            return self.given.get(name)
        return self.operation.signature.parameters[name].default

    def __str__(self) -> str:
        arguments = ", ".join(f"{name}={value!r:.80}" for name, value in self.given.items())
        of_handle = f" of {self.target.id}" if self.operation.owner.endswith("Handle") else ""
        return f"{self.operation.name}({arguments}){of_handle}"

    @property
    def caller(self) -> str:
        return self.program.process.name

    def query(self, query: str, /, **args: object) -> Any:
        """Ask the store of the committed log."""
        return self.program.ledger.store.query(query, args)


this_use: Final = ContextVar[Use | None]("drawn call of the API", default=None)


class RecordingGateway(LoopGateway):
    """Adds the commands of a drawn call, with their replies, to its `Use`."""

    program: Program

    def request(self, request: LoopRequest) -> CoroutineOf[Any]:
        use = this_use.get()
        if use is not None and isinstance(request, SubmitOne):
            return self._recorded(use, request, (request.command,))
        if use is not None and isinstance(request, SubmitEach):
            return self._recorded(use, request, request.commands)
        return super().request(request)

    async def _recorded(self, use: Use, request: LoopRequest, commands: tuple[Command, ...]) -> Any:
        for command in commands:
            if isinstance(command, DeleteJobs):  # The check of the purge judges these ids later.
                use.program.ledger.intents.deleted.update(command.job_ids)
        try:
            reply = await super().request(request)
        except QuorkerError as error:
            use.sent += (Sent(command, error) for command in commands)
            raise
        use.sent += map(Sent, commands, reply if isinstance(request, SubmitEach) else [reply], strict=False)
        return reply

    def _start_calls(self, calls: list[Any]) -> None:
        """Start requests on the simulated machine, although trio runs this in a task of its own."""
        with running_on(self.program.process.machine):
            super()._start_calls(calls)
