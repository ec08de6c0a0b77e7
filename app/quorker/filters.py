"""Filters: user code around enqueueing and execution, and how its hooks are called.

Filters run in the client and in the worker, never in the state machine: commands carry their
decisions.
"""

import inspect
import sys
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, Final, Protocol, TypeAlias

from quorker.context import JobContext
from quorker.limits import ArgumentKey, KeyMaker, template_of, with_tenant
from quorker.options import OPTIONS, joined_headers, options_at, read_options, warn_about_nones
from quorker.retry import (
    RETRIES_ASKED_FOR,
    DelayFunction,
    Retry,
    chosen_delay_ms,
    is_own_header,
    may_retry_after,
    own_headers,
    require_own,
)
from quorker.runtime.django_connections import refusing_sync_queries
from quorker.values.aliases import UserFunction
from quorker.values.checks import Duration, mapping_of, milliseconds
from quorker.values.differences import warn_once
from quorker.values.failure import MESSAGE_CHARS_MAX, Failure, note_remedy_for_loop
from quorker.values.payload import decode_call, encode_result, stored_result
from quorker.values.typed_values import typed_arguments
from quorker_core.errors import ConfigurationError, InvalidInput, QuorkerError
from quorker_core.frozen import record
from quorker_core.jobs.commands.bounds import RESULT_BYTES_MAX
from quorker_core.jobs.commands.catalogue import JobGrant, NewJob
from quorker_core.jobs.commands.new_job import HIDDEN_HEADER, UNIQUE_HEADER
from quorker_core.jobs.queries.hidden_keys import SHOWS_UNIQUE
from quorker_core.packing import UserValue
from quorker_transport.loggers import get_logger


class Filter:
    """A filter runs your code when jobs are enqueued and executed. Subclass it and override the
    hooks that you need, with `def` or `async def`.

    Filters run in ascending `order`; with the same order, filters of the app run before those of
    the task, in the order in which they were added. The hooks `enqueued`, `performed` and `applied`
    run in reverse. An error in `enqueuing` refuses the job, an error in `performing` fails the
    attempt; errors in other hooks are logged and ignored.

    `Retry(on=...)` and `Retry(not_on=...)` are a filter with the order 20, so use a higher order to
    override them.

    `order` is a class attribute that is 0 by default. If `enqueuing` or `enqueued` is async,
    callers must enqueue with `aenqueue`.

    In the worker, async hooks run on the default event loop of the App, and sync hooks on the
    worker's own trio loop. So no hook may call Django's sync ORM there.

    Sync hooks, and async hooks on trio, share their thread-local state with a task on trio. quorker
    adds no `await` between `performing`, the task, `performed` and `electing`, even for large
    values. A sync task or a task on asyncio runs in another thread or process, and does not see
    that state. The worker awaits each hook on asyncio as an asyncio task of its own, so other jobs
    run before and after it.
    """

    order: int = 0

    def enqueuing(self, call: Enqueuing) -> Awaitable[None] | None:
        """This hook runs before a job is enqueued, in the process that enqueues it."""

    def enqueued(self, call: Enqueued) -> Awaitable[None] | None:
        """This hook runs after a job was enqueued, or could not be. Inside Django's `atomic`, it
        runs at the commit, and not at all after a rollback."""

    def performing(self, attempt: Performing) -> Awaitable[None] | None:
        """This hook runs in the worker before an attempt."""

    def performed(self, attempt: Performed) -> Awaitable[None] | None:
        """This hook runs after an attempt has ended in any way, if this filter's `performing` has
        returned."""

    def electing(self, election: Election) -> Awaitable[None] | None:
        """This hook runs after an attempt, while the worker decides whether the job succeeds,
        fails, is deleted or returns to its queue."""

    def applied(self, change: Applied) -> Awaitable[None] | None:
        """This hook runs when the store has replied to the worker's report of the outcome."""


class FilteredTask(Protocol):
    """Describes the parts of a task from which a filter's key gets the arguments."""

    @property
    def function(self) -> UserFunction: ...
    @property
    def signature(self) -> inspect.Signature: ...


_CHANGEABLE: Final = frozenset(options_at("filter"))


class Enqueuing:
    """A job that is about to be enqueued, with its `task`, `queue`, `headers` and `tags`.

    Raise an error to refuse it, together with all other jobs of the same call.
    """

    def __init__(self, job: NewJob, task: FilteredTask | None = None) -> None:
        self.job = job
        self._task = task

    @property
    def task(self) -> str:
        return self.job.task

    @property
    def queue(self) -> str:
        return self.job.queue

    @property
    def headers(self) -> Mapping[str, str]:
        return own_headers(self.job.headers)

    @property
    def tags(self) -> tuple[str, ...]:
        return self.job.tags

    def arguments(self) -> tuple[list[UserValue], dict[str, UserValue]]:
        """Return a copy of the positional and keyword arguments."""
        return decode_call(self.job.args)

    def change(self, **options: UserValue) -> None:
        """Change options of the job, as `task.using` does. Headers are added to its own. Raises
        `InvalidInput`.

        A key such as `unique="mail:{user}"` is filled in with the job's argument. This method
        cannot change limits, `ordered`, `debounce`, `expires`, `hide` or `enqueue_timeout`.
        """
        added = options.pop("headers", None)
        if added is not None:
            options["headers"] = {**self.headers, **mapping_of("headers", added)}
        if refused := [name for name in options if name in OPTIONS and name not in _CHANGEABLE]:
            raise InvalidInput(
                f"a filter cannot change {', '.join(refused)}: set it where the job is enqueued"
            )
        for name, value in [*options.items()]:
            if name not in OPTIONS:
                if options.pop(name) is not None:
                    raise TypeError(f"Enqueuing.change() got an unexpected keyword argument {name!r}")
            elif value is None:
                warn_about_nones(self.task, options, self.job, can_remove=True)
            elif OPTIONS[name].is_key:
                options[name] = self._key(name, value)
        if "tenant" in options:
            self.job = with_tenant(self.job, options.pop("tenant"))
        found = read_options(options)
        if options.get("retry") is not None:
            require_own(options["retry"].function, None)
        found.pop("unique_of", None)  # the job already has its unique key
        found.pop("is_key_removed", None)
        batch = found.pop("batch", None)
        if batch is not None:
            found["batch_id"] = batch.id  # This raises if the batch is still collecting jobs.
        kept = tuple([pair for pair in self.job.headers if is_own_header(pair[0])])
        if "retry_headers" in found:
            others = [pair for pair in kept if pair[0] in (HIDDEN_HEADER, UNIQUE_HEADER)]
            kept = (*found.pop("retry_headers"), *others)
        if found.get("unique_key") and UNIQUE_HEADER not in dict(kept):
            kept += ((UNIQUE_HEADER, self.task),)
        elif found.get("unique_key") == "":
            kept = tuple([pair for pair in kept if pair != (UNIQUE_HEADER, self.task)])
        if "unique_key" in found:  # The new key may contain a hidden argument.
            kept = tuple([(name, text.replace(f" {SHOWS_UNIQUE}", "")) for name, text in kept])
        own = found.pop("headers", tuple(self.headers.items()))
        self.job = self.job._replace(**found, headers=joined_headers(kept, own))

    def _key(self, option: str, given: ArgumentKey) -> ArgumentKey:
        """Return a key with the job's arguments filled in. A text that cannot be filled in stays as
        it is, because it may be data."""
        task = self._task
        if task is None or (key := given if callable(given) else template_of(given, task.signature)) is None:
            return given
        try:
            maker = KeyMaker(f"option {option}", self.task, key, task.signature)
            return maker.key_of(*typed_arguments(task.function, *self.arguments()))
        except QuorkerError as error:
            if callable(given):
                raise
            warn_once(f"a filter's key is used as plain text, because {error}")
            return given


@record
class Enqueued:
    """Describes the outcome of enqueueing a job. If that failed, `job_id` is "" and `error` is
    set. For a row of an outbox, `job_id` is "" because the job does not exist yet."""

    task: str
    headers: Mapping[str, str]
    job_id: str
    error: BaseException | None


class Performing:
    """Describes an attempt that is about to run, whose `JobContext` is `job`. Raise an error to
    fail the attempt, or call `cancel` to delete the job."""

    def __init__(self, job: JobContext, args: bytes) -> None:
        self.job = job
        self._args = args
        self.cancelled: str | None = None

    def arguments(self) -> tuple[list[UserValue], dict[str, UserValue]]:
        """Return a copy of the positional and keyword arguments."""
        return decode_call(self._args)

    def cancel(self, reason: str) -> None:
        """Delete the job instead of running it. Later filters are skipped."""
        self.cancelled = reason


@record
class Performed:
    """Describes an attempt that has ended. `failure` is None if the task returned. `stopped` says
    why the worker stopped the attempt, or is "". `is_suspended` means that the body of a durable
    job has neither returned nor failed, for example because it waits."""

    job: JobContext
    seconds: float
    packed: bytes | None
    failure: Failure | None
    stopped: str
    is_suspended: bool = False

    @property
    def result(self) -> UserValue:
        """Return the task's result, or None if it failed."""
        return None if self.packed is None else stored_result(self.packed)


@record
class Succeed:
    """The job succeeds with this result, which is encoded already."""

    packed: bytes

    @property
    def result(self) -> UserValue:
        return stored_result(self.packed)


@record
class Fail:
    """The attempt failed. If `may_retry` is False, the job fails permanently even if attempts are
    left. `delay_ms` is the delay of the retry, or None to follow the job's `Retry`."""

    failure: Failure
    may_retry: bool = True
    delay_ms: int | None = None


@record
class Delete:
    """The job is deleted. If the attempt failed, `after` is its failure, which stays in the job's
    timeline."""

    reason: str
    after: Failure | None = None


@record
class GiveBack:
    """The job returns to the head of its queue, and no attempt is spent. With `delay_ms` it returns
    to the tail, after this time."""

    delay_ms: int = 0


Outcome: TypeAlias = Succeed | Fail | Delete | GiveBack


class Election:
    """Lets filters decide what happens to a job after an attempt.

    `outcome` is the current decision, and `job` is the attempt's `JobContext`. Later filters may
    change the decision, and the last change counts.
    """

    def __init__(
        self, grant: JobGrant, job: JobContext, outcome: Outcome, payload_bytes_max: int = 0
    ) -> None:
        self._result_bytes_max = max(payload_bytes_max, RESULT_BYTES_MAX)
        self.job = job
        self.outcome = outcome
        self.all_headers = grant.headers
        self._failure = outcome.failure if isinstance(outcome, Fail) else None

    @property
    def failure(self) -> Failure | None:
        """Return the attempt's own failure or None, whatever the filters have decided."""
        return self._failure

    def succeed(self, result: object = None) -> None:
        """Let the job succeed with this result. Raises `BadPayload`."""
        self.outcome = Succeed(encode_result(result, bytes_max=self._result_bytes_max))

    def fail(self, *, retry: bool = True, retry_in: Duration | None = None, message: str = "") -> None:
        """Fail the attempt. Raises `InvalidInput`.

        Args:
            retry: Whether to try again if an attempt is left.
            retry_in: The delay before the retry, instead of the delay that the job's `Retry` gives.
            message: The message of the failure, if the attempt has no failure of its own.
        """
        if retry_in is not None and not retry:
            raise InvalidInput("election.fail: retry_in has no meaning with retry=False")
        delay_ms = None if retry_in is None else milliseconds(retry_in, "retry_in")
        failure = self._failure or Failure(
            ("FailedByFilter",), (message or "a filter failed the job")[:MESSAGE_CHARS_MAX], ""
        )
        self.outcome = Fail(failure, retry, delay_ms)

    def delete(self, reason: str) -> None:
        """Delete the job. A failure stays in its timeline."""
        self.outcome = Delete(reason, self._failure)

    def give_back(self) -> None:
        """Run the job again at once, from the head of its queue. No attempt is spent."""
        self.outcome = GiveBack()


@record
class Applied:
    """Describes the store's reply to an outcome: the job's new `state`, or an `error`. The reason
    "lease_lost" means that another worker has the job."""

    job: JobContext
    outcome: Outcome
    state: str
    error: Exception | None


logger = get_logger("quorker.filters")

Hook: TypeAlias = Callable[[Any], Awaitable[None] | None]

HOOK_ERRORS: Final = (Exception, SystemExit)
"""These errors are logged and ignored in hooks that run after an event. `SystemExit` is included
because it would end the member."""


class RetryOnErrors(Filter):
    """Applies `Retry(on=, not_on=)` in the worker, because the store does not know exception
    types."""

    order = 20

    def electing(self, election: Election) -> None:
        outcome = election.outcome
        if isinstance(outcome, Fail) and not may_retry_after(election.all_headers, outcome.failure):
            election.fail(retry=False)


class RetryDelays(Filter):
    """Applies `Retry(delays=function)`, unless another filter has chosen the delay of the retry."""

    order = sys.maxsize

    def __init__(self, function: DelayFunction) -> None:
        self.function = function

    def electing(self, election: Election) -> None:
        outcome = election.outcome
        retry = election.job.attempt
        if not isinstance(outcome, Fail) or not outcome.may_retry or outcome.delay_ms is not None:
            return
        if retry > int(dict(election.all_headers).get(RETRIES_ASKED_FOR, 0)):
            return
        try:
            delay_ms = chosen_delay_ms(self.function, retry, outcome.failure)
        except Exception:
            logger.exception(
                "%r gave no delay for retry %d of job %s: using the default delay",
                self.function,
                retry,
                election.job.id,
            )
        else:
            election.outcome = Fail(outcome.failure, delay_ms=delay_ms)


def delays_of(retry: Retry | None) -> tuple[Filter, ...]:
    """Return a `RetryDelays` filter if `retry` computes its delays with a function, or else ()."""
    return () if retry is None or retry.function is None else (RetryDelays(retry.function),)


def require_filter(given: object, where: str) -> None:
    if not isinstance(given, Filter):
        raise ConfigurationError(
            f"{where} got {given!r}: make an instance of a class that inherits quorker.Filter"
        )


class FilterChain:
    """Holds the filter hooks that apply to the jobs of one task, in calling order. Hooks that a
    filter does not override are left out. `task` is None if the app does not have the task."""

    def __init__(self, filters: Iterable[Filter], task: FilteredTask | None = None) -> None:
        self.task = task
        self.filters = tuple(sorted(filters, key=lambda each: each.order))
        self.enqueuing = self._hooks("enqueuing")
        self.enqueued = self._hooks("enqueued")[::-1]
        self.electing = self._hooks("electing")
        self.applied = self._hooks("applied")[::-1]
        pairs = [(_hook(each, "performing"), _hook(each, "performed")) for each in self.filters]
        self.around_attempts = [pair for pair in pairs if pair != (None, None)]
        self.next_to_task = (*(hook for pair in pairs for hook in pair if hook), *self.electing)
        in_worker = (*self.next_to_task, *self.applied)
        self.has_async_worker_hooks = any(map(inspect.iscoroutinefunction, in_worker))
        self.is_for_clients = bool(self.enqueuing or self.enqueued)
        others = [each for each in self.filters if not isinstance(each, RetryOnErrors | RetryDelays)]
        self.elects_failures_only = not any(_hook(each, "electing") for each in others)
        self.ignores_success = self.elects_failures_only and not self.around_attempts and not self.applied

    def _hooks(self, name: str) -> tuple[Hook, ...]:
        return tuple([hook for each in self.filters if (hook := _hook(each, name)) is not None])


def _hook(of: Filter, name: str) -> Hook | None:
    return None if getattr(type(of), name) is getattr(Filter, name) else getattr(of, name)


BUILT_IN: Final = (RetryOnErrors(),)
NO_FILTERS: Final = FilterChain(BUILT_IN)


@record
class CallHooks:
    """Asks the code that runs an operation to call `hooks` with `argument`. The operation yields
    this request. If `is_after` is true, errors of the hooks are logged, not raised."""

    hooks: tuple[Hook, ...]
    argument: object
    is_after: bool = False


async def call_hooks(call: CallHooks) -> None:
    """Call the hooks from async code, on trio or asyncio."""
    for hook in call.hooks:
        try:
            await call_hook(hook, call.argument)
        except HOOK_ERRORS:
            if not call.is_after:
                raise
            log_error(hook)


async def call_hook(hook: Hook, argument: object) -> None:
    with refusing_sync_queries():
        answer = hook(argument)
        if answer is not None:
            await answer


def call_hooks_blocking(call: CallHooks) -> None:
    """Call the hooks from sync code. Raises `ConfigurationError` for an async hook."""
    for hook in call.hooks:
        try:
            if inspect.iscoroutinefunction(hook):
                raise ConfigurationError(
                    f"{_name(hook)} is async and cannot be awaited in sync code: write it with `def`, or enqueue with "
                    f"`await ...aenqueue(...)`"
                )
            hook(call.argument)
        except HOOK_ERRORS:
            if not call.is_after:
                raise
            log_error(hook)


def log_error(hook: Hook) -> None:
    """Log the exception that is being handled as an error of this hook."""
    if error := sys.exception():
        note_remedy_for_loop(error)
    logger.exception("%s raised; it is ignored", _name(hook))


def _name(hook: Hook) -> str:
    owner = getattr(hook, "__self__", None)
    return f"{type(owner).__module__}.{type(owner).__qualname__}.{getattr(hook, '__name__', 'hook')}"
