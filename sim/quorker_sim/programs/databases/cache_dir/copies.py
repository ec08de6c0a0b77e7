"""Stores prepared data directories in the user's folder.

A copy is a ZIP file whose name has the hash of its bytes, so damage always shows. It gets that name
when it is complete, and never changes. Only files with such names are ever deleted.
"""

import hashlib
import io
import json
import os
import re
import secrets
import stat
import zlib
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, TypeAlias
from zipfile import ZIP_DEFLATED, BadZipFile, ZipFile

from quorker_sim.programs.databases.cache_dir.inputs import Input

Image: TypeAlias = Mapping[str, bytes | None]
"""Holds a data directory by relative paths. A folder is None, and comes before its files."""
COPIES_MAX: Final = 16
NAME: Final = re.compile(r"quorker-[0-9a-f]{64}\.(zip|part)")
PLAIN_NAME: Final = re.compile(r"\w[\w.-]{0,200}", re.ASCII)
MANIFEST: Final = "manifest-1.json"  # Another format needs another name.
DAMAGE: Final = (OSError, BadZipFile, zlib.error, EOFError, LookupError, RuntimeError, TypeError, ValueError)
"""Reading a damaged copy raises one of these errors."""


@dataclass(frozen=True, slots=True)
class Manifest:
    """Says from what a copy was made: its `Circumstances`, and what the setup has read."""

    salt: str
    variables_read: list[str]
    circumstances: dict[Input, str]
    read: dict[Input, str]
    warnings: dict[str, str]


def newest_first(folder: Path) -> list[Path]:
    """Return our user's files, also unfinished ones, by the time of their last use."""
    times: dict[Path, int] = {}
    for path in (each for each in folder.iterdir() if NAME.fullmatch(each.name)):
        with suppress(FileNotFoundError):
            if stat.S_ISREG((status := path.lstat()).st_mode) and status.st_uid == os.geteuid():
                times[path] = status.st_mtime_ns
    return sorted(times, key=times.__getitem__, reverse=True)


def manifest_of(path: Path) -> Manifest:
    with ZipFile(path) as archive:
        salt, variables, *tables, warnings = json.loads(archive.read(MANIFEST))
    known, read = ({Input(str(kind), str(name)): value for (kind, name), value in each} for each in tables)
    return Manifest(str(salt), variables, known, read, dict(warnings))


def image_of(path: Path) -> Image:
    if _name_for(data := path.read_bytes()) != path.name:
        raise ValueError("its hash is wrong")
    image: dict[str, bytes | None] = {}
    folders = {""}
    with ZipFile(io.BytesIO(data)) as archive:
        for entry in (each for each in archive.infolist() if each.filename != MANIFEST):
            parent, slash, last = (name := entry.filename.removesuffix("/")).rpartition("/")
            if parent + slash not in folders or not PLAIN_NAME.fullmatch(last) or name in image:
                raise ValueError(f"it has the path {name!r}")
            image[name] = None if entry.is_dir() else archive.read(entry)
            if entry.is_dir():
                folders.add(entry.filename)
    with suppress(OSError):  # The folder may be read-only.
        os.utime(path)
    return image


def store(folder: Path, manifest: Manifest, image: Image) -> None:
    """Add a copy, and delete those that were used least recently."""
    tables = [*manifest.circumstances.items()], [*manifest.read.items()]
    with ZipFile(buffer := io.BytesIO(), "w", ZIP_DEFLATED, compresslevel=1) as archive:
        fields = manifest.salt, manifest.variables_read, *tables, manifest.warnings
        archive.writestr(MANIFEST, json.dumps(fields))
        for name, data in image.items():
            archive.writestr(f"{name}/" if data is None else name, data or b"")
    for old in newest_first(folder)[COPIES_MAX - 1 :]:
        old.unlink(missing_ok=True)
    unfinished = folder / f"quorker-{secrets.token_hex(32)}.part"
    try:
        with open(os.open(unfinished, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            file.write(whole := buffer.getvalue())
        unfinished.replace(folder / _name_for(whole))
    finally:
        unfinished.unlink(missing_ok=True)


def _name_for(data: bytes) -> str:
    return f"quorker-{hashlib.sha256(data).hexdigest()}.zip"
