"""Stands in for the main script in the processes that a task starts with spawn or forkserver.

`multiprocessing` runs this module there as `__mp_main__`, where pickle looks for the functions and
classes of the script. The script is loaded only at such a lookup. So a pool that needs nothing from
the script also works if the script cannot run there, as when it calls `set_start_method`.
"""


def __getattr__(name: str) -> object:
    if name.startswith("__") or __name__ != "__mp_main__":
        raise AttributeError(name)
    # A global name of this module would hide the same name of the script.
    import os

    from quorker.runtime.importing import SCRIPT_VARIABLE, ModuleLocation, import_located

    return getattr(import_located(ModuleLocation(__name__, os.environ[SCRIPT_VARIABLE])), name)
