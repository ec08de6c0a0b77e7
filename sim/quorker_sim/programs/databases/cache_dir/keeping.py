"""Reuses a prepared database or prepares it anew, and says on stderr which it does."""

import os
import secrets
import sys
from collections.abc import Callable, Generator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final, NamedTuple
from zlib import crc32
lazy import fcntl  # Windows has none, but must be able to import this module.

from quorker_core.errors import InvalidInput
from quorker_sim.harness.summary import harmless
from quorker_sim.programs.databases.cache_dir import copies
from quorker_sim.programs.databases.cache_dir.inputs import Circumstances, Input, Survey
from quorker_sim.programs.databases.cache_dir.recording import Recording

LOCK_FILE: Final = "quorker-setup.lock"
CHANGES_SHOWN: Final = 3


class Prepared(NamedTuple):
    image: copies.Image
    warnings: dict[str, str]


def say(host: str, text: str) -> None:
    sys.stderr.write(f"quorker: the database of {host} {harmless(text)}\n")


def reused_or_prepared(host: str, now: Circumstances, prepare: Callable[[Recording], Prepared]) -> Prepared:
    if isinstance(found := _find(now), str):
        with _turn_to_prepare(host, now):
            if isinstance(found := _find(now), str):
                say(host, f"is prepared anew, because {found}")
                return _prepare_and_keep(host, now, prepare)
    say(host, f"is reused from {now.cache_dir}")
    return found


def _prepare_and_keep(host: str, now: Circumstances, prepare: Callable[[Recording], Prepared]) -> Prepared:
    prepared = prepare(recording := Recording(now))
    if obstacle := next(recording.obstacles(), "") or _store(now, recording, prepared):
        say(host, f"is not kept, because {obstacle}")
    return prepared


def _store(now: Circumstances, recording: Recording, prepared: Prepared) -> str:
    """Store a copy, and return why that has failed, or ""."""
    salt = secrets.token_hex(16)
    read = sorted(recording.variables)
    manifest = copies.Manifest(salt, read, now.values(salt, read), recording.values, prepared.warnings)
    try:
        copies.store(Path(now.cache_dir), manifest, prepared.image)
    except OSError as error:
        return f"{now.cache_dir} cannot be written: {error.strerror}"
    return ""


def _find(now: Circumstances) -> Prepared | str:
    """Return the copy that fits, or why there is none."""
    paths = _copies_in(Path(now.cache_dir))
    survey = Survey(now)
    reason = f"{now.cache_dir} has no copy yet"
    misses = list[list[Input]]()
    for path in paths:
        try:
            if not (changes := _changes(manifest := copies.manifest_of(path), now, survey)):
                return Prepared(copies.image_of(path), manifest.warnings)
            misses.append(changes)
        except copies.DAMAGE:
            reason = f"its copy in {now.cache_dir} is damaged"
    return _words_for(min(misses, key=len)) if misses else reason


def _copies_in(folder: Path) -> list[Path]:
    try:
        folder.mkdir(parents=True, exist_ok=True)
        return [each for each in copies.newest_first(folder) if each.suffix == ".zip"]
    except OSError as error:
        raise InvalidInput(
            f"cache_dir is {str(folder)!r} ({error.strerror}): name a folder in which you can write"
        ) from None


def _changes(manifest: copies.Manifest, now: Circumstances, survey: Survey) -> list[Input]:
    old = manifest.circumstances
    new = now.values(manifest.salt, manifest.variables_read)
    changes = [each for each in new | old if old.get(each) != new.get(each)]
    return changes + [each for each, value in manifest.read.items() if survey.value_of(each) != value]


def _words_for(changes: list[Input]) -> str:
    names = [*dict.fromkeys(map(str, changes))]
    more = f" and {len(names) - CHANGES_SHOWN} more" if len(names) > CHANGES_SHOWN else ""
    return f"of a change in {', '.join(names[:CHANGES_SHOWN])}{more}"


@contextmanager
def _turn_to_prepare(host: str, now: Circumstances) -> Generator[None]:
    """Wait for other processes with the same settings, which lock the same byte. That only saves
    work, so a folder without locks can be used too."""
    byte = crc32(ascii(now.settings).encode()) >> 1
    with ExitStack() as undo:
        with suppress(OSError):
            lock = os.open(Path(now.cache_dir, LOCK_FILE), os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
            undo.callback(os.close, lock)
            try:
                fcntl.lockf(lock, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, byte)
            except BlockingIOError, PermissionError:
                say(host, "waits for another process, which prepares it")
                fcntl.lockf(lock, fcntl.LOCK_EX, 1, byte)
        yield
