"""Gives the code of 0.1.0 today's module names, in each process that has this folder on its path.

`from quorker_core.errors import Rejected` then finds the class where 0.1.0 defines it. No behaviour
is added: a name that 0.1.0 lacks can be imported, but raises when it is called.
"""

import re
import sys
import sysconfig
from functools import cache, partial
from importlib import import_module
from importlib.machinery import ModuleSpec
from pathlib import Path

INSTALLED = Path(sysconfig.get_path("purelib"))
PACKAGES = {
    "quorker": "quorker/app",
    "quorker_core": "quorker/core",
    "quorker_jepsen_like": "quorker/jepsen_like",
    "quorker_sim": "quorker/sim",
    "quorker_transport": "quorker/transport",
}
OWN_NAME = re.compile(r"quorker\.(app|core|jepsen_like|sim|transport)\b")
DEFINITION = re.compile(r"^(?:class |def |async def )?(\w+)(?:[(:]| =)", re.MULTILINE)
RENAMED = {
    "OpenConnection": "Attached",
    "ConnectionContext": "FrontDoor",
    "Cancellation": "Cancelled",
    "EntryApplied": "Applied",
    "FollowerProgress": "Progress",
    "LeasedJob": "FetchedJob",
    "OrderedIds": "Timeline",
    "ScheduleStep": "Step",
    "StartOptions": "StartRules",
    "StoreLimits": "Limits",
}


@cache
def definitions(package):
    """The names that each module of the package defines."""
    found = {}
    for path in sorted((INSTALLED / PACKAGES[package]).rglob("*.py")):
        module = ".".join(path.relative_to(INSTALLED).with_suffix("").parts)
        found[module.removesuffix(".__init__")] = DEFINITION.findall(path.read_text("utf-8"))
    return found


def find(module, name):
    """Return what 0.1.0 has under this name. If there are several, choose the one in the most
    similarly named module."""
    if name.startswith("__"):
        raise AttributeError(name)
    package, *parts = module.split(".")
    name, modules = RENAMED.get(name, name), definitions(package)
    if homes := [each for each, names in modules.items() if name in names]:
        home = max(homes, key=lambda each: len({*parts} & {*each.split(".")}))
        return getattr(import_module(home), name)
    if any(each.endswith(f".{name}") for each in modules):
        return import_module(f"{module}.{name}")
    for other in PACKAGES:
        if any(name in names for names in definitions(other).values()):
            return find(other, name)
    return lacking(name)


def lacking(name):
    def refuse(*_, **__):
        raise NotImplementedError(f"0.1.0 has no {name}")

    return type(name, (), {"__new__": refuse})


class PresentNames:
    """Finds and loads a module that takes its names from 0.1.0."""

    def find_spec(self, name, path=None, target=None):
        if name.partition(".")[0] not in PACKAGES or OWN_NAME.match(name):
            return None
        return ModuleSpec(name, self, is_package=True)

    def create_module(self, spec):
        return None

    def exec_module(self, module):
        module.__getattr__ = partial(find, module.__name__)
        if module.__name__ == "quorker":
            module.__path__ = [str(INSTALLED / "quorker")]


sys.meta_path.insert(0, PresentNames())
