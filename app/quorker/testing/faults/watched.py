"""Lets faults strike at the calls that user code makes: to the job store, and to objects such as a
bank, a mailer or a database."""

import inspect
import operator
import threading
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Any, Final, NamedTuple

from quorker.client.gateway import Request, SubmitOne, TakeLock, WaitFinished, async_library
from quorker.client.lock_requests import GrantedLock
from quorker.testing.faults.caller import Caller, here
from quorker.testing.faults.plan import call_text
from quorker.testing.memory_gateway import MemoryGateway
from quorker.values.aliases import UserFunction
from quorker.values.folders import load
from quorker.values.payload import decode_call
from quorker_core.errors import ConfigurationError
from quorker_core.jobs.commands.catalogue import EnqueueBatch, EnqueueJobs, NewJob, ReleaseLock, WriteStep
from quorker_core.packing import Decoded, UserValue

CLEAN_UPS: Final = frozenset({"close", "aclose", "rollback", "__exit__", "__aexit__"})
"""No faults are injected into these cleanup methods. Dead simulated processes call them too,
because a real process releases its locks when it dies."""


def _by_name(method: str) -> UserFunction:
    def call(real: object, *args: object) -> object:
        return getattr(real, method)(*args)

    return call


_TEXTS: Final = {"__getitem__": "{}[{!r}]", "__setitem__": "{}[{!r}] = {!r}", "__delitem__": "del {}[{!r}]"}
_SPECIAL: Final[dict[str, UserFunction]] = {
    "__getitem__": operator.getitem,
    "__setitem__": operator.setitem,
    "__delitem__": operator.delitem,
    "__len__": len,
    "__iter__": iter,
    "__contains__": operator.contains,
    "__eq__": operator.eq,
    "__ne__": operator.ne,
    "__bool__": bool,
    "__str__": str,
    "__repr__": repr,
    **{name: _by_name(name) for name in ("__enter__", "__exit__", "__aenter__", "__aexit__")},
}
"""Python looks special methods up in the class, so they must be forwarded explicitly."""


def _class_of(watched: WatchedProxy) -> object:
    return watched._quorker.real.__class__


class WatchedProxy:
    """A proxy for `target`. Faults can happen at each of its calls, and reports call it `name`."""

    __class__: Any = property(_class_of)  # This makes `isinstance` see the class of the target.

    def __init__(self, target: object, name: str) -> None:
        object.__setattr__(self, "_quorker", WatchedObject(target, name, threading.get_ident()))

    def __getattr__(self, attribute: str) -> UserValue:
        target: WatchedObject = self._quorker
        value = getattr(target.real, attribute)
        if not callable(value) or inspect.isclass(value) or attribute in CLEAN_UPS:
            return value

        def call(*args: object, **kwargs: object) -> object:
            text = call_text(f"{target.name}.{attribute}", args, kwargs)
            return target.observe(text, value, *args, **kwargs)

        return call

    def __setattr__(self, attribute: str, value: object) -> None:
        setattr(self._quorker.real, attribute, value)

    def __call__(self, *args: object, **kwargs: object) -> object:
        target: WatchedObject = self._quorker
        return target.observe(call_text(target.name, args, kwargs), target.real, *args, **kwargs)


class WatchedObject(NamedTuple):
    """Holds the object that a `WatchedProxy` wraps. Only `thread` may call that object."""

    real: UserValue
    name: str
    thread: int

    def observe(self, text: str, function: UserFunction, *args: object, **kwargs: object) -> object:
        """Call the function with the planned faults before and after it. `text` describes the call
        in the failure report."""
        require_thread(self.thread, text)
        caller = here.get(None)
        if caller is None:
            return function(*args, **kwargs)
        if inspect.iscoroutinefunction(function):
            return _observe_async(caller, text, lambda: function(*args, **kwargs))
        with caller.observed(text, "call") as event:
            value = function(*args, **kwargs)
            event.returned(value)
        return value


async def _observe_async(caller: Caller, text: str, call: Callable[[], Awaitable[object]]) -> object:
    with caller.observed(text, "call") as event:
        value = await call()
        event.returned(value)
    return value


class PerProcess:
    """This proxy forwards to a separate object for each simulated process. `make` creates that
    object on first use."""

    __class__: Any = property(_class_of)

    def __init__(self, make: Callable[[], object]) -> None:
        object.__setattr__(self, "_quorker", OneEach(make))

    def __getattr__(self, attribute: str) -> UserValue:
        return getattr(self._quorker.real, attribute)

    def __setattr__(self, attribute: str, value: object) -> None:
        setattr(self._quorker.real, attribute, value)

    def __call__(self, *args: object, **kwargs: object) -> object:
        return self._quorker.real(*args, **kwargs)


class OneEach:
    """Keeps one object for each simulated process. The test's own code counts as another
    process."""

    def __init__(self, make: Callable[[], object]) -> None:
        self._make = make
        self._made: dict[str, object] = {}

    @property
    def real(self) -> object:
        caller = here.get(None)
        name = "" if caller is None else caller.process.name
        if name not in self._made:
            self._made[name] = self._make()
        return self._made[name]


def _pass_on(method: str, function: UserFunction) -> None:
    def call(self: WatchedProxy, *args: object) -> object:
        return function(self._quorker.real, *args)

    def observed(self: WatchedProxy, *args: object) -> object:
        target: WatchedObject = self._quorker
        return target.observe(_TEXTS[method].format(target.name, *args), function, target.real, *args)

    setattr(PerProcess, method, call)
    setattr(WatchedProxy, method, observed if method in _TEXTS else call)


for _method, _function in _SPECIAL.items():
    _pass_on(_method, _function)


class WorldGateway:
    """Passes each request to the gateway of the simulated process that makes it. The test's own
    code uses the gateway `of_test`, which gets no faults."""

    lending_helpers = ()  # `Caller.perform` lends, so that its requests get no faults.

    def __init__(self, of_test: MemoryGateway) -> None:
        self.cluster = of_test.cluster
        self._of_test = of_test
        self._thread = threading.get_ident()

    async def request(self, ask: Request) -> Decoded:
        caller = self._caller()
        if caller is None:
            return await self._of_test.request(ask)
        if async_library() != "trio":
            return self.request_blocking(ask)
        with _observed(caller, ask):
            return await caller.perform(ask)

    def request_blocking(self, ask: Request) -> Decoded:
        caller = self._caller()
        if caller is None:
            return self._of_test.request_blocking(ask)
        with _observed(caller, ask):
            return caller.perform_blocking(ask)

    def now_wt(self) -> int:
        return self._of_test.now_wt()

    def why_lost(self, resource: str, held: GrantedLock) -> str:
        return self._of_test.why_lost(resource, held)

    def _caller(self) -> Caller | None:
        require_thread(self._thread, "the job store")
        return here.get(None)


def require_thread(thread: int, what: str) -> None:
    """Raise `ConfigurationError` unless this is the simulation's thread, because the simulation
    could not stop any other thread."""
    if threading.get_ident() != thread:
        raise ConfigurationError(
            f"{threading.current_thread().name} calls {what} from another thread, where no fault can strike: call it "
            f"directly. For web apps, use httpx.ASGITransport instead of TestClient"
        )


def _observed(caller: Caller, ask: Request) -> AbstractContextManager[object]:
    """Return a context manager that injects the planned faults around a request to the store. Reads
    get no faults, because they change nothing in the store."""
    match ask:
        case SubmitOne(EnqueueJobs(jobs) | EnqueueBatch(jobs=jobs)):
            return caller.observed(f"enqueue {_jobs_text(jobs)}", "enqueue")
        case SubmitOne(WriteStep(record=record)):
            return caller.observed(f"record {record.place}", "request")
        case SubmitOne(ReleaseLock(resource)):
            return caller.observed(f"release lock {resource}", "request")
        case TakeLock(lock):
            return caller.observed(f"take lock {lock.resource}", "request")
        case WaitFinished():
            return caller.observed("wait for a job", "request")
        case SubmitOne(command):
            return caller.observed(type(command).__name__, "request")
        case _:
            return nullcontext()


def _jobs_text(jobs: Sequence[NewJob]) -> str:
    if not jobs:
        return "an empty batch"
    first = call_text(jobs[0].task, *decode_call(load(jobs[0].args)))
    return first if len(jobs) == 1 else f"{len(jobs)} jobs, first {first}"
