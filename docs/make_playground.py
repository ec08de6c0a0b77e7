"""Adds what the playground page loads to a folder: Pyodide, and quorker's core and simulator.

python docs/make_playground.py docs/playground
"""

import shutil
import sys
from importlib import import_module
from pathlib import Path
from zipfile import ZIP_DEFLATED, ZipFile

PYODIDE = Path(sys.prefix) / "node_modules/pyodide"  # `make playground` installs it
PACKAGES = ("quorker_core", "quorker_sim", "quorker.isolation", "msgpack", "cronsim", "simpy", "tomli_w")


def add_runtime(page: Path) -> None:
    runtime = page / "runtime"
    unused = shutil.ignore_patterns("*.md", "*.html", "*.map", "*.ts")
    shutil.copytree(PYODIDE, runtime, ignore=unused, dirs_exist_ok=True)
    with ZipFile(runtime / "packages.zip", "w", ZIP_DEFLATED) as archive:
        for name in PACKAGES:
            folder = Path(import_module(name).__path__[0])
            for file in sorted(
                [*folder.rglob("*.py"), *folder.rglob("*.toml")]
            ):  # msgpack works without its C extension
                archive.write(file, Path(*name.split("."), file.relative_to(folder)))


if __name__ == "__main__":
    add_runtime(Path(sys.argv[1]))
