"""Makes the calls that have waited for a database transaction, and reports those that fail.

The data is committed by now, so every call is tried, whatever happens to the others. The first
error is raised at the end, with a note that names each job that was not stored.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Final

from quorker.body_scope import current_body
from quorker.client.commit_requests import CommitRequests, can_join
from quorker.client.deferred_calls import AFTER_THE_COMMIT, DeferredCall, Subject, Work
from quorker.client.operations import run_sync
from quorker.errors import PartlyEnqueued
from quorker.values.checks import shortened
from quorker.values.hidden import shown_values
from quorker_core.errors import NotApplied, Unknown
from quorker_core.jobs.commands.catalogue import NewJob
from quorker_core.packing import Decoded
from quorker_transport.loggers import get_logger

logger = get_logger("quorker.enqueue")

NAMED_MAX: Final = 1000
CALL_CHARS: Final = 200


class Commit:
    """Does the work of one committed transaction. Call `do` for each stretch of work between the
    user's own callbacks, and then `finish`."""

    def __init__(self) -> None:
        self._requests = CommitRequests()
        self._joined: list[DeferredCall] = []  # These calls will share the next command.
        self._errors: list[Exception] = []
        self._failed: list[tuple[Subject, Exception]] = []
        self._stored: set[DeferredCall] = set()  # A later error of these calls loses no job.

    def do(self, works: Iterable[Work]) -> None:
        """Do the work in order, and keep its errors for `finish`."""
        for work in works:
            if isinstance(work, DeferredCall):
                self._add(work)
            else:
                self._send_joined()
                self.attempt(work)
        self._send_joined()

    def attempt(self, function: Callable[[], object]) -> None:
        """Call a function, and keep its error for `finish`."""
        try:
            function()
        except Exception as error:  # noqa: BLE001  # `finish` raises or logs it.
            self._errors.append(error)

    def finish(self) -> None:
        """Raise the first error, and log the others."""
        if not self._errors:
            return
        first, *others = self._errors
        of_outage = {id(error) for _, error in self._failed if isinstance(error, NotApplied | Unknown)}
        for error in others:
            if id(error) not in of_outage:  # The note says all about those.
                logger.error(
                    "a further job or callback of a committed transaction has failed", exc_info=error
                )
        if self._failed:
            first.add_note(_note(self._failed))
        raise first

    def _add(self, call: DeferredCall) -> None:
        if call.request is None and current_body.get() is not None:
            # A durable body records each command as a step, so its commands must stay as they are.
            self._complete(call, partial(run_sync, call.host, AFTER_THE_COMMIT, call.operation))
            return
        try:
            if call.request is None:
                call.begin(AFTER_THE_COMMIT)
        except Exception as error:  # noqa: BLE001  # `finish` raises or logs it.
            self._send_joined()
            self._fail(call, error)
            return
        joins = can_join(call)
        if self._joined and not (joins and call.gateway is self._joined[0].gateway):
            self._send_joined()
        if joins:
            self._joined.append(call)
        else:
            assert call.request is not None
            self._resume(call, partial(self._requests.answer, call, call.request))

    def _send_joined(self) -> None:
        calls = self._joined
        self._joined = []
        if calls:
            for call, answer in zip(calls, self._requests.first_answers(calls), strict=True):
                self._resume(call, answer)

    def _resume(self, call: DeferredCall, first_answer: Callable[[], Decoded]) -> None:
        self._complete(call, partial(call.in_context, partial(self._run_rest, call, first_answer)))

    def _run_rest(self, call: DeferredCall, answer: Callable[[], Decoded]) -> object:
        while True:
            try:
                step = partial(call.operation.send, answer())
                if call.only_command():
                    self._stored.add(call)
            except BaseException as error:  # noqa: BLE001  # raised again inside the operation
                step = partial(call.operation.throw, error)
            try:
                answer = partial(self._requests.answer, call, step())
            except StopIteration as end:
                return end.value

    def _complete(self, call: DeferredCall, run: Callable[[], object]) -> None:
        try:
            value = run()
        except Exception as error:  # noqa: BLE001  # `finish` raises or logs it.
            self._fail(call, error)
        else:
            self.attempt(partial(call.done, value))

    def _fail(self, call: DeferredCall, error: Exception) -> None:
        self._errors.append(error)
        if call not in self._stored:
            self._failed.append((call.subject, error))


def commit_all(works: Iterable[Work]) -> None:
    """Do the work of a commit that has no callbacks of the user among it."""
    commit = Commit()
    commit.do(works)
    commit.finish()


def _note(failed: list[tuple[Subject, Exception]]) -> str:
    losses = [loss for subject, error in failed for loss in _losses(subject, error)]
    lines = [f"  {verdict}: {_text_of(lost)}" for verdict, lost in losses[:NAMED_MAX]]
    if len(losses) > NAMED_MAX:
        lines.append(f"  and {len(losses) - NAMED_MAX} more")
    return "\n".join(["The database transaction has committed, but these calls have failed:", *lines])


def _losses(subject: Subject, error: Exception) -> Iterator[tuple[str, NewJob | str]]:
    """Yield each job or change that a failed call has lost, with what is known about it."""
    if isinstance(subject, str):
        yield "may be done" if isinstance(error, Unknown) else "not done", subject
        return
    stored = 0
    uncertain_end = len(subject.jobs) if isinstance(error, Unknown) else 0
    if isinstance(error, PartlyEnqueued):
        calls = len(error.job_ids)
        stored = max(subject.positions[:calls], default=-1) + 1
        uncertain_end = max(subject.positions[: calls + error.uncertain], default=-1) + 1
    for position in range(stored, len(subject.jobs)):
        yield "may be stored" if position < uncertain_end else "not stored", subject.jobs[position]


def _text_of(lost: NewJob | str) -> str:
    """Return a job as a call, without its hidden arguments."""
    if isinstance(lost, str):
        return lost
    args, kwargs = shown_values(
        {"args": lost.args, "args_size": len(lost.args), "headers": dict(lost.headers)}
    )
    shown = [*map(repr, args or ()), *(f"{name}={value!r}" for name, value in (kwargs or {}).items())]
    return shortened(f"{lost.task}({', '.join(shown)})", CALL_CHARS)
