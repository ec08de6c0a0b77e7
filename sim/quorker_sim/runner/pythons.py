"""Finds other versions of Python.

This file imports only the standard library, because `make test-newest` runs it before anything is
installed.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from glob import glob
from pathlib import Path


def python_candidates(version: str) -> Iterator[str]:
    """Yield the interpreters of a version such as "3.12", from the PATH and from pyenv. Try each
    before use, because a shim of pyenv may point to a missing Python."""
    on_path = shutil.which(f"python{version}")
    if on_path is not None:
        yield on_path
    pyenv = Path(os.environ.get("PYENV_ROOT", Path.home() / ".pyenv")) / "versions"
    # Unlike `Path.glob`, this skips a folder that belongs to another user.
    for folder in sorted(glob(f"{version}.*", root_dir=pyenv), reverse=True):
        yield str(pyenv / folder / "bin" / "python")
