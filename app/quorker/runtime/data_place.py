"""Refuses to begin a cluster at a relative path if the program has started in the wrong folder.

A relative data directory follows the working directory. A script that cron starts in the home
directory would get an empty cluster of its own there, and nobody would run its jobs. So a new
cluster needs an absolute path, or a working directory that holds the code of the App.
"""

import os
import sys
from pathlib import Path

from quorker.runtime.app_origin import ModulePlace
from quorker.runtime.frameworks import django_settings_module
from quorker.runtime.importing import MAIN
from quorker_core.disk.identity import IDENT
from quorker_core.errors import ConfigurationError


def refuse_stray_cluster(data_dir: Path, made_in: ModulePlace) -> None:
    """Raise `ConfigurationError` if `data_dir` is relative and has no member's data, and the
    working directory does not hold the module that made the App, its package or its `src`, or if
    another of these folders has the data."""
    is_notebook = hasattr(sys.modules.get(MAIN), "get_ipython")
    if is_notebook or data_dir.is_absolute() or os.path.exists(data_dir / IDENT):
        return
    if made_in.name == "quorker.contrib.django_app" and (settings := django_settings_module()) in sys.modules:
        made_in = ModulePlace.of(vars(sys.modules[settings]))
    if not made_in.file or made_in.name.startswith("quorker."):  # There is no project to compare with.
        return
    folders = _project_folders(made_in)
    if used := [folder for folder in folders if os.path.exists(folder / data_dir / IDENT)]:
        home = used[-1]
        why = f"but {home / data_dir} has one"
    elif Path.cwd() not in [folder.resolve() for folder in folders]:
        home = folders[-1]
        why = f"and the working directory {Path.cwd()} does not hold the App's module {made_in.file}"
    else:
        return
    is_installed = home.name in ("site-packages", "dist-packages") or not home.is_dir()
    start_there = "" if is_installed else f"start the program in {home}, or "
    raise ConfigurationError(
        f"the data directory {str(data_dir)!r} is relative and has no cluster, {why}. A new cluster here would "
        f"not have the jobs of your other processes: {start_there}give an absolute path to app.node(), or "
        "--data to `quorker node`"
    )


def _project_folders(module: ModulePlace) -> list[Path]:
    """Return the folders that directly hold the module, one of its packages, or their `src`, from
    the inside out."""
    folders = [Path(module.file).parent]
    for _ in filter(None, module.package.split(".")):
        folders.append(folders[-1].parent)
    # A script does not know its package.
    while module.name == MAIN and folders[-1].name and (folders[-1] / "__init__.py").is_file():
        folders.append(folders[-1].parent)
    if folders[-1].name == "src":
        folders.append(folders[-1].parent)
    return folders
