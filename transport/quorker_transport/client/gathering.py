"""Sends the enqueues of one turn of the event loop as one command, and likewise its completions.

If the store refuses such a command, each part is sent alone and gets its own answer (decision 15).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from copy import copy
from functools import partial
from operator import attrgetter, itemgetter
from time import perf_counter
from typing import Any, Final, Protocol, TypeAlias

from outcome import Error, Outcome, Value
from trio.lowlevel import Task, reschedule

from quorker_core.counts import FAST, Histograms, Labels
from quorker_core.errors import QuorkerError, Rejected
from quorker_core.jobs.commands.bounds import RESULT_BYTES_MAX
from quorker_core.jobs.commands.catalogue import (
    Command,
    CompleteJob,
    CompleteJobs,
    EnqueueBatch,
    EnqueueJobs,
    JobGrant,
)
from quorker_core.session_terms import Resolve
from quorker_transport.connection import OnRefused

PARTS_MAX: Final = 256
BYTES_MAX: Final = RESULT_BYTES_MAX  # of the arguments or results in one command
APART_SECONDS: Final = 0.005  # calls share the deadline of the first one
Caller: TypeAlias = tuple[Task, Any]
"""A task and what it asks for. It waits as long as this tuple is its `custom_sleep_data`."""
Completed: TypeAlias = tuple[JobGrant, bytes, OnRefused | None]
_ASKED: Final = itemgetter(1)
_TOKEN: Final = attrgetter("token")


class Sender(Protocol):
    """The parts of a session that gathering needs."""

    def submit_nowait(self, command: Command, resolve: Resolve, timeout_ms: int = ...) -> object: ...

    def before_next(self, send: Callable[[], None]) -> None:
        """Call `send` before another command is submitted, at the latest in the next turn."""
        ...

    def knows(self, kind: type[Command]) -> bool:
        """Whether the cluster is known to be at a level with this command."""
        ...


class SendCounts:
    """New jobs as their callers see them: `seconds` for an answer, by the type of the error or "";
    `jobs` enqueued, by queue."""

    def __init__(self) -> None:
        self.seconds = Histograms(FAST)
        self.jobs: Counter[str] = Counter()
        self._queues = Labels()

    def on_answer(self, command: Command, since: float, error: QuorkerError | None, calls: int = 1) -> None:
        if not isinstance(command, (EnqueueJobs, EnqueueBatch)):
            return
        self.seconds["" if error is None else type(error).__name__].add(perf_counter() - since, calls)
        for job in command.jobs if error is None else ():
            self.jobs[self._queues[job.queue]] += 1


def answer(caller: Caller, value: Any, error: Exception | None) -> Outcome[Any] | None:
    """Wake the caller. If it does not wait, returns what it would have got."""
    task, given = caller[0], Value(value) if error is None else Error(error)
    if task.custom_sleep_data is not caller:
        return given
    reschedule(task, given)
    return None


class Enqueues:
    """Callers that each enqueue one plain job, with the same timeout."""

    def __init__(self, sender: Sender, sent: SendCounts) -> None:
        self._sender = sender
        self._sent = sent
        self._callers: list[Caller] = []
        self._since = 0.0
        self._timeout: float = 0.0
        self._bytes = 0

    def add(self, caller: Caller, timeout: float) -> None:
        """It asks for a `NewJob`."""
        now, size = perf_counter(), len(caller[1].args)
        self._bytes += size
        if (
            not 0 < len(self._callers) < PARTS_MAX
            or self._bytes > BYTES_MAX
            or timeout != self._timeout
            or now > self._since + APART_SECONDS
        ):
            self._send()
            self._since, self._timeout, self._bytes = now, timeout, size
            self._sender.before_next(self._send)
        self._callers.append(caller)

    def _send(self) -> None:
        callers, self._callers = self._callers, []
        if callers:
            self._submit(callers, self._since, self._timeout)

    def _submit(self, callers: list[Caller], since: float, timeout: float) -> None:
        command = EnqueueJobs(tuple(map(_ASKED, callers)))

        def on_answer(ids: Any, error: QuorkerError | None) -> None:
            if len(callers) > 1 and isinstance(error, Rejected):
                return send_apart()
            self._sent.on_answer(command, since, error, len(callers))
            for place, caller in enumerate(callers):
                answer(caller, None if error else ids[place : place + 1], error and copy(error))
            return None

        def send_apart() -> None:
            for caller in callers:
                self._submit([caller], since, timeout)

        try:
            self._sender.submit_nowait(command, on_answer, int((since + timeout - perf_counter()) * 1000))
        except Exception as error:  # noqa: BLE001  # raised again in the caller whose job cannot be encoded
            if len(callers) > 1:
                send_apart()
            else:
                answer(callers[0], None, error)


class Completions:
    """Jobs that have succeeded. `on_answered` gets how many of them the store has answered."""

    def __init__(self, sender: Sender, on_answered: Callable[[int], None]) -> None:
        self._sender = sender
        self._on_answered = on_answered
        self._completed: list[Completed] = []
        self._bytes = 0

    def add(self, completed: Completed) -> None:
        size = len(completed[1])
        self._bytes += size
        if not 0 < len(self._completed) < PARTS_MAX or self._bytes > BYTES_MAX:
            self._send()
            self._bytes = size
            if size > BYTES_MAX or not self._sender.knows(CompleteJobs):
                return self._send_alone(completed)
            self._sender.before_next(self._send)
        return self._completed.append(completed)

    def _send(self) -> None:
        completed, self._completed = self._completed, []
        if completed:
            grants, results, _ = zip(*completed, strict=True)
            command = CompleteJobs(tuple(map(_TOKEN, grants)), results)
            self._sender.submit_nowait(command, partial(self._on_answer, completed))

    def _on_answer(self, completed: list[Completed], refused: Any, error: QuorkerError | None) -> None:
        if error is None:
            self._on_answered(len(completed) - len(refused))
            again = [each for each in completed if each[0].token in refused] if refused else []
        elif isinstance(error, Rejected):
            again = completed
        else:
            again = []
            for each in completed:
                self._on_own_answer(each, None, error)
        for each in again:
            self._send_alone(each)

    def _send_alone(self, completed: Completed) -> None:
        grant, result, _ = completed
        command = CompleteJob(grant.job_id, grant.token, result)
        self._sender.submit_nowait(command, partial(self._on_own_answer, completed))

    def _on_own_answer(self, completed: Completed, _: Any, error: QuorkerError | None) -> None:
        grant, result, on_refused = completed
        if error is not None and on_refused is not None:
            on_refused(grant, result, error)
        self._on_answered(1)
