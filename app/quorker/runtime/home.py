"""Expands `~` in paths that no shell has seen: those in files, variables and Python code."""

from __future__ import annotations

import os
from pathlib import Path

from quorker_core.errors import ConfigurationError


def expand_home(given: str | Path, base: Path = Path()) -> Path:
    """Return the path in the home directory if it begins with `~`, otherwise relative to `base`.

    A path that exists as it is written is kept. Version 0.2.0 stored data in a folder named `~`,
    and a member must not start empty beside that data. Raises `ConfigurationError` if there is no
    such home directory.
    """
    as_written = base / given
    if not str(given).startswith("~") or os.path.lexists(as_written):
        return as_written
    try:
        return Path(given).expanduser()
    except RuntimeError:
        raise ConfigurationError(
            f"the path {str(given)!r} names a home directory that does not exist: write the full path"
        ) from None
