"""Refuses the monkey patches of gevent and eventlet before they change anything. They would replace
the simulator's own threads, and give programs real sockets."""

from functools import partial
from typing import Any, Final

from quorker.runtime.unsupported import patching_library
from quorker_core.errors import InvalidInput
from quorker_sim.programs.databases.drivers.patches import Patches
from quorker_sim.programs.disk.guard import responsible_process
from quorker_sim.programs.processes.process import refuse
from quorker_transport.machine import running_on

PATCHING: Final = (
    "monkey_patch patch_all patch_dns patch_os patch_queue patch_select patch_selectors patch_signal "
    "patch_socket patch_ssl patch_subprocess patch_thread patch_time"
)
REMEDY: Final = (
    "green threads cannot be simulated; skip the patch, for example if an environment variable is set, "
    "and use a server with threads"
)


def refuse_earlier_patch() -> None:
    if library := patching_library():
        raise InvalidInput(f"{library} has patched Python before the run: {REMEDY}")


def forbid_monkey_patches(module: Any, patches: Patches, _: object) -> None:
    patches.wrap(module, PATCHING, partial(_patch, module.__name__.partition(".")[0]))


def _patch(library: str, real: Any, /, *args: Any, **named: Any) -> Any:
    if (process := responsible_process()) is not None:
        with running_on(process.machine):
            refuse(f"applies the monkey patch of {library}", REMEDY)
    return real(*args, **named)
