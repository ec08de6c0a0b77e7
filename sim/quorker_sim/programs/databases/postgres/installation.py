"""Finds PostgreSQL's programs, and chooses the accounts under which root runs them."""

import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final
lazy import pwd  # Windows has none, but must be able to import this module.

from quorker_core.errors import InvalidInput

SETTING: Final = "QUORKER_POSTGRES_BIN"
PLACES: Final = (
    "usr/lib/postgresql/*/bin",  # Debian and Ubuntu
    "usr/pgsql-*/bin",  # Red Hat
    "opt/homebrew/opt/postgresql*/bin",
    "usr/local/opt/postgresql*/bin",
    "home/linuxbrew/.linuxbrew/opt/postgresql*/bin",
)
HOW_TO_INSTALL: Final = (
    "run `apt install postgresql`, `brew install postgresql@18` or `conda install postgresql`, "
    f"or set {SETTING} to the folder with initdb"
)
SPARE_IDS: Final = range(65_533, 65_000, -1)  # just below `nobody`, so that they exist in containers too


def find_programs(root: Path = Path("/")) -> Path:
    """Return the folder with `initdb` and `postgres`. Raises `InvalidInput`."""
    if chosen := os.environ.get(SETTING):
        if not _has_server(Path(chosen)):
            raise InvalidInput(
                f"{SETTING} is {chosen!r}: name a folder with the programs initdb and postgres"
            )
        return Path(chosen).absolute()
    for folder in filter(_has_server, _usual_folders(root)):
        return folder.absolute()
    raise InvalidInput(f"PostgreSQL's server is not installed: {HOW_TO_INSTALL}")


def _usual_folders(root: Path) -> Iterator[Path]:
    yield from map(Path, os.get_exec_path())
    yield from (Path(prefix, "bin") for prefix in (sys.prefix, os.environ.get("CONDA_PREFIX")) if prefix)
    for place in PLACES:
        yield from sorted(root.glob(place), key=_version_in_name, reverse=True)


def _version_in_name(folder: Path) -> list[int]:
    return [*map(int, re.findall(r"\d+", folder.parent.name))]


def _has_server(folder: Path) -> bool:
    return all(os.access(folder / name, os.X_OK) for name in ("initdb", "postgres"))


def account(*, needs_name: bool) -> int | None:
    """Return the user id for a program of PostgreSQL, or None for our own.

    PostgreSQL refuses to run as root. The server then gets an id that belongs to no user, so that
    no other process can reach it. Only `initdb` needs an id with a name.
    """
    if os.geteuid() != 0:
        return None
    if needs_name:
        return pwd.getpwnam("nobody").pw_uid
    taken = {number for each in pwd.getpwall() for number in (each.pw_uid, each.pw_gid)}
    return next(number for number in SPARE_IDS if number not in taken)
