"""What programs and scripts written for 0.1.0 rely on: names, arguments, commands and flags.

python api.py make      write api.json from the installed version (done once, with 0.1.0) python
api.py           compare: exit code 0 when everything that 0.1.0 offered is still there
"""

import contextlib
import importlib
import inspect
import io
import json
import os
import re
import sys
from pathlib import Path

from quorker import cli

os.environ |= {"COLUMNS": "400", "NO_COLOR": "1"}
FILE = Path(__file__).with_name("api.json")
DOCUMENTED = {  # every name that the documentation of 0.1.0 tells people to use; None: all that the module exports
    "quorker.app": None,
    "quorker.app.front_door": ("FrontDoor",),
    "quorker.app.gateway.locks": ("Lock",),
    "quorker.app.context.context": ("JobContext",),
    "quorker.app.handles.monitoring": ("Monitoring",),
    "quorker.app.plans.job_facts": (
        "Page",
        "JobSummary",
        "JobDetails",
        "StateEntry",
        "QueueFacts",
        "WorkerFacts",
        "FetchedJob",
        "AwaitingJob",
        "LockFacts",
        "LimitFacts",
        "TaskFigures",
        "Percentiles",
    ),
    "quorker.app.plans.batch_plans": ("BatchFacts",),
    "quorker.app.testing": ("AppUnderTest", "JobRow", "TestingStopped"),
    "quorker.app.contrib.flask": ("init_flask",),
    "quorker.app.contrib.process_door": ("ProcessDoor",),
    "quorker.app.contrib.django": ("QuorkerBackend",),
    "quorker.app.errors": None,
    "quorker.core.errors": None,
    "quorker.core.members": ("MemberChange",),
    "quorker.transport.connection": ("Status",),
    "quorker.transport.network.tls": ("TlsPaths",),
    "quorker.transport.memory_pauses": ("calm_collector",),
    "quorker.transport.storage.storage": None,
    "quorker.transport.storage.transaction": None,
    "quorker.transport.storage.records": None,
    "quorker.sim": None,
    "quorker.sim.experiments.figures": ("members_over_time",),
    "quorker.sim.mutants.catalogue": ("MUTANTS",),
    "quorker.sim.mutants.hunt": ("hunt",),
    "quorker.sim.stories.explain": ("explain",),
}


def parameters(thing):
    try:
        signature = inspect.signature(thing)
    except (TypeError, ValueError):
        return None
    return [[p.name, int(p.kind), p.default is not p.empty] for p in signature.parameters.values()]


def members(cls):
    found = {}
    for base in reversed(cls.__mro__[:-1]):
        if not base.__module__.startswith("quorker"):
            continue
        names = [*vars(base), *vars(base).get("__annotations__", {})]
        for name in names:
            if not name.startswith("_"):
                value = inspect.getattr_static(cls, name, None)
                value = getattr(value, "__func__", value)
                found[name] = parameters(value) if callable(value) else None
    return found


def offered():
    """Each documented name, as module and name. For 0.1.0, the file lists them."""
    if sys.argv[1:] != ["make"]:
        yield from (full.split(":") for full in json.loads(FILE.read_text())["names"])
        return
    for name, wanted in DOCUMENTED.items():
        module = importlib.import_module(name)
        for each in (
            wanted
            or getattr(module, "__all__", None)
            or [
                each
                for each, value in vars(module).items()
                if not each.startswith("_") and getattr(value, "__module__", "") == name
            ]
        ):
            yield name, each


def names():
    found = {}
    for name, each in offered():
        try:
            thing = getattr(importlib.import_module(name), each, None)
        except ImportError as error:
            print(f"{name}: {error}")
            continue
        if thing is not None:
            found[f"{name}:{each}"] = {
                "call": parameters(thing) if callable(thing) else None,
                "members": members(thing) if inspect.isclass(thing) else {},
            }
    return found


def help_of(verbs):
    shown = io.StringIO()
    with contextlib.redirect_stdout(shown), contextlib.suppress(SystemExit):
        cli.main([*verbs, "--help"])
    return shown.getvalue()


def flags(verbs=()):
    """Every command with its flags, as the help shows them."""
    own, _, commands = help_of(verbs).partition("Commands ─")
    found = {" ".join(verbs): sorted(set(re.findall(r"(?<![\w-])--?[a-z][a-z-]*", own)))}
    for line in commands.split("╰")[0].splitlines():
        word = re.match(r"│ ([a-z][a-z-]*)\s", line)
        if word:
            found |= flags((*verbs, word[1]))
    return found


def accepts(old, new):
    """Whether each call that fitted the old parameters fits the new ones."""
    if old is None:
        return True
    if new is None:
        return False
    anything = any(kind == 4 for _, kind, _ in new)
    by_name = {name: (kind, default) for name, kind, default in new}
    for name, kind, default in old:
        if kind in (2, 4):
            if not any(k == kind for _, k, _ in new):
                return False
        elif name not in by_name:
            if not anything:
                return False
        elif (kind == 1 and by_name[name][0] == 3) or (default and not by_name[name][1]):
            return False
    places = [n for n, k, _ in new if k in (0, 1)]
    if [n for n, k, _ in old if k in (0, 1)] != places[: sum(k in (0, 1) for _, k, _ in old)] and not any(
        k == 2 for _, k, _ in new
    ):
        return False
    known = {name for name, _, _ in old}
    return all(default or kind in (2, 4) or name in known for name, kind, default in new)


def differences(old, new):
    for name, was in old["names"].items():
        now = new["names"].get(name)
        if now is None:
            yield f"{name} is gone"
            continue
        if not accepts(was["call"], now["call"]):
            yield f"{name} no longer takes the same arguments: {was['call']} -> {now['call']}"
        for member, call in was["members"].items():
            if member not in now["members"]:
                yield f"{name}.{member} is gone"
            elif not accepts(call, now["members"][member]):
                yield f"{name}.{member} no longer takes the same arguments: {call} -> {now['members'][member]}"
    for verb, was in old["commands"].items():
        gone = was if verb not in new["commands"] else sorted(set(was) - set(new["commands"][verb]))
        if gone:
            yield f"`quorker {verb}` no longer has {gone}"


def main():
    now = {"names": names(), "commands": flags()}
    if sys.argv[1:] == ["make"]:
        FILE.write_text(json.dumps(now, separators=(",", ":")))
        print(len(now["names"]), "names,", len(now["commands"]), "commands")
        return 0
    gone = list(differences(json.loads(FILE.read_text()), now))
    print(*gone, sep="\n")
    print(f"{len(gone)} differences to 0.1.0" if gone else "everything that 0.1.0 offered is still there")
    return bool(gone)


if __name__ == "__main__":
    sys.exit(main())
