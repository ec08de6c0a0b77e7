"""Finds the public operations of an App and of the objects that it hands out, by introspection."""

import inspect
from annotationlib import Format, get_annotations
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from quorker import App, Call
from quorker.batches import Batch, BatchHandle
from quorker.jobs import JobHandle
from quorker.locks import HeldLock, Lock
from quorker.monitoring import Monitoring
from quorker.queues import Queues, Workers
from quorker.rules import Limits, Tenants
from quorker.schedules import Schedules
from quorker.tasks import Task
from quorker_core.signatures import signature_of

OWNERS: Final[tuple[type, ...]] = (
    App, Task, Call, JobHandle, BatchHandle, Batch, Lock, HeldLock, Schedules, Queues, Workers, Tenants, Limits,
    Monitoring,
)  # fmt: skip
ENTERING: Final = ("__enter__", "__aenter__")
LOCAL: Final = ("Batch.collect",)  # It has an async form, but does not ask the cluster.
NOT_SIMULATED: Final[Mapping[str, str]] = {
    **dict.fromkeys(
        ("App.node", "App.connect", "App.lifespan", "App.remove_gateway", "App.leave_gateways"),
        "it opens or closes a connection with real threads and sockets; a run makes its connections itself",
    ),
    **dict.fromkeys(
        ("App.on_process_start", "App.on_process_stop", "App.load_imports"), "a run has no worker processes"
    ),
    **dict.fromkeys(
        ("Task.deferred", "Call.deferred", "App.early_hashes"),
        "only a database's commit needs it, and these runs have no database",
    ),
    "App.step": "it only makes a `Step`, and the steps of all runs are made once, without an App",
    "App.connected_cluster": "only calls that mix two Apps need it, and each process has one",
    "App.testing": "it replaces the cluster with a store in memory",
}
"""Maps each public method that no run calls to the reason."""


def public_methods() -> dict[str, Callable[..., Any]]:
    """Return the methods that some run must call, by names such as "JobHandle.cancel"."""
    return {
        f"{owner.__name__}.{name}": method
        for owner in OWNERS
        for name, method in inspect.getmembers(owner, inspect.isfunction)
        if (name in ENTERING or not name.startswith("_"))
        and not any(hasattr(base, name) for base in owner.__mro__[1:] if base in OWNERS)
    }


class Operation(NamedTuple):
    """Describes a method that asks the cluster, and so has a second form for async code."""

    owner: str
    method: str
    signature: inspect.Signature
    options: tuple[str, ...]  # the names that its `**options` accept

    @property
    def name(self) -> str:
        return f"{self.owner}.{self.method}"


def _options_of(method: Callable[..., Any]) -> tuple[str, ...]:
    for annotation in get_annotations(method, format=Format.STRING).values():
        if annotation.startswith("Unpack["):
            return tuple(sorted(method.__globals__[annotation[len("Unpack[") : -1]].__optional_keys__))
    return ()


def _operations() -> dict[str, Operation]:
    methods = public_methods()
    return {
        name: Operation(owner, method, signature_of(function), _options_of(function))
        for name, function in methods.items()
        for owner, method in [name.split(".")]
        if f"{owner}.a{method}" in methods and name not in LOCAL
    }


OPERATIONS: Final = _operations()
"""Holds the operations that runs draw, by the names of their sync forms."""
