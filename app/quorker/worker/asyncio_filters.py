"""Runs the async hooks of filters on the worker's asyncio loop, if that is the loop of their code.

The worker calls hooks from trio. A hook on asyncio behaves as if it had been called directly: it
sees the context variables of the attempt, the task sees those that the hook sets, and `performed`
can reset a variable with a token from `performing`.
"""

from __future__ import annotations

import copy
import inspect
from collections.abc import Callable
from contextvars import Context, ContextVar, copy_context
from functools import partial
from typing import Any, Final

from quorker.filters import FilterChain, Hook
from quorker.hooks import RunOnAsyncio
from quorker.runtime.django_connections import with_own_connections
from quorker.runtime.loop_choice import Loop
from quorker.worker.loops import outcome_of

_context_of_hooks: Final[ContextVar[Context | None]] = ContextVar("quorker_context_of_hooks", default=None)
"""Holds the context in which all hooks of one attempt run, because the token of a context variable
is valid only in the context that made it."""
_UNSET: Final = object()


def with_asyncio_hooks(chain: FilterChain, loop_of: Callable[[Hook], Loop], run: RunOnAsyncio) -> FilterChain:
    """Return a copy of the chain whose hooks for workers run on their own event loops."""

    def placed(hook: Hook) -> Hook:
        is_asyncio = inspect.iscoroutinefunction(hook) and loop_of(hook) == "asyncio"
        return _AsyncioHook(hook, run) if is_asyncio else hook

    made = copy.copy(chain)
    made.electing, made.applied = tuple(map(placed, chain.electing)), tuple(map(placed, chain.applied))
    made.around_attempts = [
        (before and placed(before), after and placed(after)) for before, after in chain.around_attempts
    ]
    return made


class _AsyncioHook:
    def __init__(self, hook: Hook, run: RunOnAsyncio) -> None:
        self._hook: Any = hook
        self._run = run
        self.__self__ = getattr(hook, "__self__", None)  # The log uses these two names.
        self.__name__ = hook.__name__

    async def __call__(self, argument: Any) -> None:
        import asyncio

        if (shared := _context_of_hooks.get()) is None:
            _context_of_hooks.set(shared := Context())

        async def call(before: Context) -> dict[ContextVar[Any], Any]:
            for variable, value in before.items():
                variable.set(value)
            await with_own_connections(f"the hook {self.__name__}", partial(self._hook, argument))
            return {
                each: value for each, value in copy_context().items() if before.get(each, _UNSET) is not value
            }

        async def call_in_shared_context() -> Any:
            outcome = await asyncio.create_task(outcome_of(partial(call, copy_context())), context=shared)
            return outcome()

        try:
            changed = await self._run(call_in_shared_context)
        except asyncio.CancelledError as error:  # It is no `Exception`, and would end the worker.
            raise RuntimeError(f"the hook {self.__name__} was cancelled") from error
        for variable, value in changed.items():
            variable.set(value)
