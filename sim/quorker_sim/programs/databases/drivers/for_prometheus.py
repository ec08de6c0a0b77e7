"""Gives each process its own entries in the default registry of prometheus_client.

The registry refuses a name that it has seen, and each start defines the program's metrics again.
Importing the library anew would also need new copies of all packages that can export metrics.
"""

from typing import Any, Final

from quorker_sim.programs.databases.drivers.patches import Patches
from quorker_sim.programs.processes.process import current

BY_NAME: Final = "_names_to_collectors"
ENTRIES: Final = frozenset({BY_NAME, "_collector_to_names", "_collectors_without_names"})


def patch_registry(module: Any, patches: Patches, _: object) -> None:
    def separate(registry: Any) -> dict[str, object]:
        """Let the calling process change only its own entries. Return the shared collectors."""
        if (process := current()) is None or process.memory is None or registry is not module.REGISTRY:
            return {}
        variables: dict[str, Any] = registry.__dict__
        shared = {name: process.memory.separate(variables, name) for name in ENTRIES.intersection(variables)}
        return dict(shared.get(BY_NAME, ()))

    def register(real: Any, registry: Any, /, collector: object) -> None:
        if shared := separate(registry):
            for name in registry._get_names(collector):
                if name in shared and getattr(registry, BY_NAME).get(name) is shared[name]:
                    registry.unregister(shared[name])  # The test has imported the same module.
        real(registry, collector)

    def unregister(real: Any, registry: Any, /, collector: object) -> None:
        separate(registry)
        real(registry, collector)

    patches.wrap(module.CollectorRegistry, "register", register)
    patches.wrap(module.CollectorRegistry, "unregister", unregister)
