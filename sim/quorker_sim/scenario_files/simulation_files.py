"""Finds a user's `Simulation` by its reference: a Python file, and perhaps a colon and a name."""

import atexit
import gc
import importlib
import os
from collections.abc import Mapping
from pathlib import Path
from types import ModuleType
from typing import Final

from quorker_core.errors import InvalidInput
from quorker_sim.scenario_files.import_paths import make_importable

DEFAULT_NAME: Final = "simulation"


def split(reference: str) -> tuple[Path, str]:
    """Split a reference such as `FILE.py:NAME` into the file and the name of the variable."""
    file, colon, name = reference.rpartition(":")
    return (Path(file), name) if colon and name.isidentifier() else (Path(reference), DEFAULT_NAME)


def reference_to(file: Path, name: str, folder: Path = Path()) -> str:
    """Return the shortest reference (`FILE.py` or `FILE.py:NAME`) to the variable `name` in `file`,
    relative to `folder`."""
    try:
        path = Path(os.path.relpath(file, folder)).as_posix()
    except ValueError:  # On Windows, no relative path leads to another drive.
        path = file.absolute().as_posix()
    return path if name == DEFAULT_NAME else f"{path}:{name}"


def variable_of(value: object, variables: Mapping[str, object]) -> tuple[Path, str] | None:
    """Return the file of a module with these variables, and the name that `value` has there."""
    names = [name for name, each in variables.items() if each is value]
    file = variables.get("__file__")
    return (Path(str(file)), names[0]) if names and file else None


def moved(reference: str, source: Path, target: Path) -> str:
    """Convert a reference to a simulation file from a path relative to the folder `source` to a
    path relative to the folder `target`."""
    file, name = split(reference)
    return reference and reference_to(source / file, name, target)


def import_file(reference: str) -> ModuleType:
    """Import the file that `reference` names. Raises `InvalidInput`, or any error of the import."""
    file, _ = split(reference)
    if file.suffix != ".py" or not file.is_file():
        raise InvalidInput(f"simulation {reference!r}: no such Python file; write FILE.py or FILE.py:NAME")
    # The command has frozen the heap. A frozen object, such as the root logger, could keep the
    # user's module alive at exit, and then its open files would not be flushed.
    atexit.unregister(gc.unfreeze)
    atexit.register(gc.unfreeze)
    module = importlib.import_module(make_importable(file.resolve()))
    if Path(module.__file__ or "").resolve() != file.resolve():
        raise InvalidInput(f"simulation {reference!r}: {module!r} has the same name; rename your file")
    return module


def import_variable(reference: str) -> object:
    """Like `import_file`, but return the named variable."""
    file, name = split(reference)
    module = import_file(reference)
    if not hasattr(module, name):
        raise InvalidInput(
            f"{file} has no variable {name!r}: add `{name} = Simulation(...)`, or write {file}:NAME"
        )
    return getattr(module, name)
