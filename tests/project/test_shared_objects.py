"""No module or class holds an object that only one thread or one event loop may use."""

import importlib
import pkgutil
from functools import partial

import msgpack
import pytest
import trio

pytestmark = pytest.mark.slow

OF_ONE_THREAD = (
    msgpack.Packer, msgpack.Unpacker, trio.CapacityLimiter, trio.Lock, trio.StrictFIFOLock, trio.Semaphore,
    trio.Condition, trio.Event, trio.CancelScope, trio.lowlevel.ParkingLot, trio.abc.AsyncResource,
)  # fmt: skip


def shared_in(owner, module_name):
    for name, value in vars(owner).items():
        if type(value) is type and value.__qualname__.endswith(name) and value.__module__ == module_name:
            yield from shared_in(value, module_name)
        function = value.func if type(value) is partial else value
        is_method = type(function).__name__ in ("method", "builtin_function_or_method")
        if issubclass(type(function.__self__ if is_method else function), OF_ONE_THREAD):
            yield f"{module_name}: {name}"


def modules_of(package):
    for found in pkgutil.walk_packages(importlib.import_module(package).__path__, f"{package}."):
        if not found.name.endswith("__main__") and ".django" not in found.name:  # Django needs settings.
            yield importlib.import_module(found.name)


@pytest.mark.parametrize("package", ["quorker_core", "quorker_transport", "quorker"])
def test_threads_share_no_object_of_trio_or_msgpack(package):
    assert [name for module in modules_of(package) for name in shared_in(module, module.__name__)] == []


def test_shared_objects_are_found():
    class Holder:
        limiter = trio.CapacityLimiter(1)
        pack = msgpack.Packer().pack

    assert [*shared_in(Holder, "m")] == ["m: limiter", "m: pack"]
