"""Redirects imports of old module names, such as `quorker.app.handles.tasks`, to today's modules.

Type checkers do not run this finder, so the old names that typed programs import also exist as
small files in `app/` and `core/`, and as stubs in `sim/quorker_sim-stubs/`.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import find_spec
from types import CodeType, ModuleType
from typing import Any, Final, cast

_PROGRAMS: Final = "quorker_sim.framework.programs"
_FOLDERS_OF_PROGRAMS: Final = {
    "disk": "files databases",
    "faults": "fault_drawing host_faults",
    "network": "tcp sockets trio_sockets polling asyncio_loop",
    "processes": "process hosts named memory beside_app caller",
    "threading": "threads locks switching",
    "time": "dates",
    "verdict": "errors logs log_settings lines waits",
}
MODULES: Final = {
    "quorker.admin.records": "quorker.records",
    "quorker.app": "quorker",
    "quorker.app.app": "quorker.application",
    "quorker.app.context": "quorker",
    "quorker.app.gateway": "quorker",
    "quorker.app.handles": "quorker",
    "quorker.app.plans": "quorker",
    "quorker.app.plans.batch_plans": "quorker.batches",
    "quorker.celery_names": "quorker.runtime.hints",
    "quorker.checks": "quorker.values.checks",
    "quorker.closed_output": "quorker.runtime.closed_output",
    "quorker.core": "quorker_core",
    "quorker.core.members": "quorker_core.member.changes",
    "quorker.core.wire.disk": "quorker_core.disk",
    "quorker.durable.scope": "quorker.body_scope",
    "quorker.environment": "quorker.runtime.environment",
    "quorker.failure": "quorker.values.failure",
    "quorker.gateway": "quorker.client.gateway",
    "quorker.hidden": "quorker.values.hidden",
    "quorker.jepsen_like": "quorker_jepsen_like",
    "quorker.job_changes": "quorker.admin.events",
    "quorker.job_counts": "quorker.admin.search",
    "quorker.job_facts": "quorker.records",
    "quorker.job_search": "quorker.admin.search",
    "quorker.late_imports": "quorker.runtime.late_imports",
    "quorker.location": "quorker.runtime.importing",
    "quorker.lock_requests": "quorker.client.lock_requests",
    "quorker.payload": "quorker.values.payload",
    "quorker.plans": "quorker.client.operations",
    "quorker.printable": "quorker.values.printable",
    "quorker.pytest_plugin": "pytest_quorker",
    "quorker.sim": "quorker_sim",
    "quorker.task_logging": "quorker.telemetry.task_logging",
    "quorker.transport": "quorker_transport",
    "quorker.transport.storage": "quorker_transport.hangfire_api",
    "quorker.typed_values": "quorker.values.typed_values",
    "quorker.unsupported": "quorker.runtime.unsupported",
    "quorker_sim.campaign": "quorker_sim.runs",
    "quorker_sim.clients": "quorker_sim.cluster.clients",
    "quorker_sim.custom": "quorker_sim.framework",
    "quorker_sim.disks": "quorker_sim.cluster.disks",
    "quorker_sim.exhaustive": "quorker_sim.verification.exhaustive",
    "quorker_sim.experiments.failure_story": "quorker_sim.runs.failure_story",
    "quorker_sim.experiments.narration": "quorker_sim.stories.narration",
    "quorker_sim.faults": "quorker_sim.cluster.faults",
    "quorker_sim.guarantees": "quorker_sim.verification.guarantees",
    "quorker_sim.linearizability": "quorker_sim.framework.linearizability",
    "quorker_sim.members": "quorker_sim.cluster.members",
    "quorker_sim.model": "quorker_sim.cluster.model",
    "quorker_sim.mutants": "quorker_sim.verification.mutants",
    "quorker_sim.network": "quorker_sim.cluster.network",
    "quorker_sim.oracles": "quorker_sim.cluster.oracles",
    "quorker_sim.pictures": "quorker_sim.stories.pictures",
    "quorker_sim.protocol": "quorker_sim.framework.protocol",
    "quorker_sim.real.programs": "quorker_sim.framework.programs",
    "quorker_sim.recordings": "quorker_sim.stories.recordings",
    "quorker_sim.score": "quorker_sim.verification.score",
    "quorker_sim.selftest": "quorker_sim.verification",
    "quorker_sim.store": "quorker_sim.cluster.store_fuzzer",
    # `from quorker_sim.selftest import model` looks below the new name of `selftest`.
    "quorker_sim.verification.model": "quorker_sim.cluster.model",
    "quorker_sim.verification.store": "quorker_sim.cluster.store_fuzzer",
    **{
        f"{_PROGRAMS}.{name}": f"{_PROGRAMS}.{folder}.{name}"
        for folder, names in _FOLDERS_OF_PROGRAMS.items()
        for name in names.split()
    },
}
"""Maps old module names to their new names. The longest matching prefix of a name is replaced."""


def current_name(former: str) -> str | None:
    """Return today's name of a module that has moved, or None for any other name."""
    head = former
    rest = ""
    while head not in MODULES:
        head, dot, tail = head.rpartition(".")
        if not dot:
            return None
        rest = f".{tail}{rest}"
    name = MODULES[head] + rest
    return current_name(name) or name  # some modules have moved twice


class FormerNames:
    """This import hook loads a module that has moved when code imports it by its former name.

    Python must ask this hook before it looks for files. Otherwise the files of a renamed package
    would also be found under their former names, and be loaded a second time.
    """

    def find_spec(
        self, fullname: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        name = current_name(fullname)
        if name is None or _has_own_file(fullname, path):
            return None
        found = find_spec(name)
        if found is None:
            return None
        is_package = found.submodule_search_locations is not None
        return ModuleSpec(fullname, cast("Any", self), loader_state=found, is_package=is_package)

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        return import_module(spec.loader_state.name)

    def exec_module(self, module: ModuleType) -> None:
        """Give the module its own spec back. It has already run under its present name."""
        module.__spec__ = module.__spec__ and module.__spec__.loader_state

    def get_code(self, fullname: str) -> CodeType | None:
        """Return the code of the module, which `python -m` needs to run it by a former name."""
        found: Any = find_spec(current_name(fullname) or fullname)
        code: CodeType | None = found.loader.get_code(found.name)
        return code


def _has_own_file(fullname: str, path: Sequence[str] | None) -> bool:
    """Return whether the old module name still has a file of its own. Files in the folder of a
    renamed parent package do not count. Nor does a folder in which a move has left only
    bytecode."""
    parent = fullname.rpartition(".")[0]
    found = PathFinder.find_spec(fullname, path) if sys.modules[parent].__name__ == parent else None
    return found is not None and found.has_location


def install() -> None:
    if not any(isinstance(finder, FormerNames) for finder in sys.meta_path):
        sys.meta_path.insert(0, FormerNames())
