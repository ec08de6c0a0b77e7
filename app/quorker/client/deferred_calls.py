"""A `DeferredCall` is an enqueue or a change of jobs that waits for a database transaction."""

from collections.abc import Callable, Sequence
from contextvars import Context
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, NamedTuple, TypeAlias

from quorker.client.gateway import Gateway, LoopGateway, SubmitOne
from quorker.client.operations import Operation, OperationHost, OperationRequest, run_async, run_sync
from quorker.filters import CallHooks
from quorker_core.jobs.commands.catalogue import EnqueueJobs, EnqueueUnique, NewJob

AFTER_THE_COMMIT: Final = "task.aenqueue(...) after the commit"


class NewJobs(NamedTuple):
    """Holds the jobs that a call enqueues. For a list of calls, `positions` has the index of the
    last job of each call."""

    jobs: tuple[NewJob, ...]
    positions: Sequence[int] = ()


Subject: TypeAlias = NewJobs | str
"""What a call does, for its error: the jobs that it enqueues, or a text such as "cancel job 7"."""


@dataclass(slots=True, eq=False)
class DeferredCall:
    """Holds an operation until a `Commit` finishes it, and gives its value to `done`.

    After `begin`, the first hooks of filters have run, `request` is the operation's first request
    to the cluster, and `gateway` is the connection that the App had at that time.
    """

    host: OperationHost
    operation: Operation[Any]
    subject: Subject
    done: Callable[[Any], object] = lambda _: None
    context: Context | None = None  # The rest of the operation runs in it.
    call_hooks: Callable[[CallHooks], object] | None = None  # It is set if the hooks may be async.
    gateway: Gateway | None = None
    request: OperationRequest | None = None

    def run_at_once(self) -> None:
        """Make the whole call without a commit."""
        self.done(run_sync(self.host, AFTER_THE_COMMIT, self.operation))

    def begin(self, instead: str) -> None:
        """Run the operation up to its first request. `instead` names the method for async code."""
        self._pause(run_sync(self.host, instead, _until_first_request(self.operation)))

    async def abegin(self) -> None:
        """Like `begin`, for async code."""
        self._pause(await run_async(self.host, _until_first_request(self.operation)))

    def _pause(self, request: OperationRequest) -> None:
        self.request = request
        self.gateway = self.host.gateway()
        if command := self.only_command():
            self.subject = NewJobs(command.jobs)  # A filter may have changed or hidden arguments.

    def only_command(self) -> EnqueueJobs | None:
        """Return the first command if it enqueues all jobs of this call."""
        if not isinstance(self.request, SubmitOne) or isinstance(self.subject, str):
            return None
        command = self.request.command
        if not isinstance(command, EnqueueJobs) or type(command) not in (EnqueueJobs, EnqueueUnique):
            return None
        return command if len(command.jobs) == len(self.subject.jobs) else None

    def gateway_at_commit(self) -> Gateway:
        """Return the gateway of the call, because the App may use another cluster by now. A client
        that has failed meanwhile may have a replacement."""
        if isinstance(self.gateway, LoopGateway) and self.gateway.failure is not None:
            self.gateway = self.host.gateway()
        assert self.gateway is not None
        return self.gateway

    def in_context[T](self, function: Callable[[], T]) -> T:
        return function() if self.context is None else self.context.run(function)


Work: TypeAlias = DeferredCall | Callable[[], object]
"""What a commit can do. A function is for jobs that it does not send to a cluster itself."""


@dataclass(slots=True, eq=False)
class AfterCommits:
    """Holds work until the last of several transactions has committed.

    A transaction that rolls back is never counted, so the work is never done in that case.
    """

    transactions: int
    work: Work

    def count_one(self) -> bool:
        """Record that one of the transactions has committed. Returns whether it was the last."""
        self.transactions -= 1
        return self.transactions == 0


def _until_first_request(operation: Operation[object]) -> Operation[OperationRequest]:
    """Run the first hooks of an operation that makes a request, and return that request."""
    request = next(operation)
    while isinstance(request, CallHooks):
        try:
            step = partial(operation.send, (yield request))
        except GeneratorExit:
            raise
        except BaseException as error:  # noqa: BLE001  # raised again inside the operation
            step = partial(operation.throw, error)
        request = step()
    return request
