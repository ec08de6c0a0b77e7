"""A step is a function whose outcome is recorded when the body of a durable task calls it."""

import inspect
from collections.abc import Callable, Generator
from contextlib import contextmanager
from functools import partial, update_wrapper
from typing import Any, Final, TypeAlias, TypedDict, Unpack, overload

from quorker.body_scope import RunningBody, calling_body, line_of, run_now
from quorker.options import known_options, read_options
from quorker.retry import Retry
from quorker.values.aliases import Args, Kwargs, UserFunction
from quorker.values.checks import Duration, checked_option
from quorker_core.errors import ConfigurationError, InvalidInput
from quorker_core.jobs.commands import bounds
from quorker_core.packing import UserValue
from quorker_core.signatures import signature_of

_NAMED: Final = (inspect.Parameter.POSITIONAL_OR_KEYWORD, inspect.Parameter.KEYWORD_ONLY)
_NAME: Final = bounds.text("name", 1, 100)
RESULT: Final = "result"


class StepOptions(TypedDict, total=False):
    """The options that `@app.step(...)` accepts."""

    name: str | None
    """The step's name in the job's step records. Default: the function's name."""
    retry: Retry | None
    """When a failed try is repeated. Default: `Retry()`, which has 10 retries."""
    timeout: Duration | None
    """How long one try may take. Default: no limit. At its timeout, an async step is cancelled,
    and a step in a worker process is interrupted with `SIGALRM`. A thread cannot be stopped, so
    the job continues without it. Under trio, start threads with `abandon_on_cancel=True`."""
    undo: UserFunction | None
    """A step with the same parameters, which runs if the job is cancelled or fails permanently.
    A further parameter named `result` gets the result of this step, or None if it has none. If
    the undo fails after all its retries, the job is quarantined. Fix the cause and requeue the
    job."""


class Step[**P, R]:
    """A function that `@app.step` has decorated. Call or await it like the function."""

    def __init__(self, function: Callable[P, R], **options: Unpack[StepOptions]) -> None:
        if not inspect.isroutine(function):
            raise ConfigurationError(
                f"{function!r:.60} is no function: write a `def`, and make that the step"
            )
        update_wrapper(self, function, updated=())
        self.function: UserFunction = function
        self.replacement: UserFunction | None = None
        self.signature = signature_of(function)
        self.name = checked_option("step name", options.get("name") or function.__name__, _NAME)
        self.is_async: bool = inspect.iscoroutinefunction(function)
        checked = read_options({"retry": options.get("retry"), "timeout": options.get("timeout")})
        self.timeout: float | None = checked["timeout_ms"] / 1000 or None
        self.retry = options.get("retry") or Retry()
        self.undo: AnyStep | None = self._checked_undo(options.get("undo"))
        if self.retry.on_exceed != "fail":
            raise InvalidInput(f"step {self.name} raises StepFailed after its last try: leave out on_exceed=")
        if next(iter(self.signature.parameters), "") in ("self", "cls"):
            raise ConfigurationError(
                f"step {self.name} is a method, but a replay cannot compare its object: write a function that "
                f"gets what it needs as arguments"
            )

    def _checked_undo(self, given: UserValue) -> AnyStep | None:
        if given is None:
            return None
        undo: AnyStep = given if given.__class__ is Step else Step(given)
        if undo.is_async != self.is_async:
            raise ConfigurationError(
                f"step {self.name} and its undo {undo.name} must both be sync or both async"
            )
        return undo

    def undo_takes_result(self, args: Args, kwargs: Kwargs) -> bool:
        """Return whether the step's result should be passed to its undo step. That is so if the
        undo has a parameter `result` that the step's own arguments do not fill. Raises `TypeError`
        if those arguments do not fit the undo."""
        if self.undo is None or RESULT in self.signature.parameters:
            return False
        signature = self.undo.signature
        if RESULT not in signature.parameters or signature.parameters[RESULT].kind not in _NAMED:
            return False
        return RESULT not in signature.bind_partial(*args, **kwargs).arguments

    @contextmanager
    def replaced_by[Replacement: UserFunction](self, replacement: Replacement) -> Generator[Replacement]:
        """Call another function instead of this step's own in a `with` block of a test. The step
        keeps its name, types, retries and records, so a replay does not call the replacement."""
        if not callable(replacement):
            raise InvalidInput(f"step {self.name} cannot be replaced by {replacement!r:.60}: give a function")
        before, self.replacement = self.replacement, replacement
        try:
            yield replacement
        finally:
            self.replacement = before

    def __repr__(self) -> str:
        return f"Step({self.name!r})"

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Return the step's result. In a durable task, raise `StepFailed` if its last try has
        failed."""
        result: R = self._call(None, "", *args, **kwargs)
        return result

    def using(self, *, key: str) -> Callable[P, R]:
        """Return a version of this step that you can call from your own thread or async task. `key`
        identifies the call's step record, so each call of this step in the job needs a different
        key.

        Steps with keys can race, as with `asyncio.as_completed`, and you may cancel the losers, but
        not by a timeout. Prefer an async body for a race, because a replay cannot order threads
        reliably. An async body stores the outcomes one at a time, so `gather` is faster for
        hundreds of steps.

        A body waits at most 10 seconds for its threads before it ends or waits. In a thread, the
        step has `current_job` and the other context variables of its job, but `around_job` hooks do
        not wrap it.
        """
        return partial(self._call, calling_body(), checked_option("key", key, _NAME))

    def _call(self, known: RunningBody | None, key: str, /, *args: object, **kwargs: object) -> UserValue:
        body = known or calling_body()
        if body is None:
            return (self.replacement or self.function)(*args, **kwargs)
        if body.is_async != self.is_async:
            kind, keyword = ("an async", "async def") if body.is_async else ("a sync", "def")
            body.misuse(f"{kind} body cannot call step {self.name}: write the step with `{keyword}`")
        if not self.is_async:
            return run_now(body.step(self, key, args, kwargs))
        call: Any = self._await(body, key, args, kwargs)
        call.__qualname__ = self.name
        here: Any = inspect.currentframe()  # Record the caller's line now, for later error messages.
        body.step_coroutines[call] = line_of(here.f_back if key else here.f_back.f_back)
        del here  # A frame that refers to itself would wait for the garbage collector.
        return call

    async def _await(self, body: RunningBody, key: str, args: Args, kwargs: Kwargs) -> object:
        """Run the step in the `Branch` that awaits it. That may differ from the branch that called
        the step, because `gather` starts a new branch for each argument."""
        return await (calling_body() or body).step(self, key, args, kwargs)


AnyStep: TypeAlias = Step[..., Any]


class DeclaresSteps:
    """Provides the decorator `step` of apps and task groups."""

    @overload
    def step[**P, R](self, function: Callable[P, R], /) -> Step[P, R]: ...
    @overload
    def step[**P, R](self, /, **options: Unpack[StepOptions]) -> Callable[[Callable[P, R]], Step[P, R]]: ...
    def step(self, function: UserFunction | None = None, /, **options: Unpack[StepOptions]) -> object:
        """Make a function a step of durable tasks: `@app.step`, or with options
        `@app.step(undo=refund, timeout=30)`. Raises `InvalidInput` for a wrong option."""
        decorate: UserFunction = partial(Step, **known_options("App.step", options, StepOptions))
        return decorate if function is None else decorate(function)
