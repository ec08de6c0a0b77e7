"""Builds commands that repeat a run on any machine: by a token with the whole case, or by seed and
profile.

A token includes a hash of the source code, because other code may run the same case differently.
"""

import base64
import shlex
import zlib
from collections.abc import Iterable
from hashlib import blake2b
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from quorker_core.errors import InvalidInput
from quorker_core.packing import UnpackException, packb, unpackb
from quorker_sim.cases.case import Case
from quorker_sim.scenario_files.formats import format_for, format_of

PREFIX: Final = "rs1:"
ALL_PACKAGES: Final = ("quorker_sim", "quorker_core", "quorker_transport", "quorker")
CASE_BYTES_MAX: Final = 1 << 24


def token_of(case: Case) -> str:
    """Return a replay token, which encodes the whole case as printable text without spaces."""
    packed: bytes = packb([code_hash(case), format_of(case).write_token(case)])
    return PREFIX + base64.b85encode(zlib.compress(packed, 9)).decode()


def case_of(token: str) -> tuple[Case, str]:
    """Return the case in a replay token, and a warning that is empty unless other source code made
    the token. Raise `InvalidInput` for an invalid token."""
    if not token.startswith(PREFIX):
        raise InvalidInput(f"{token[:20]!r} is not a replay token: it must begin with {PREFIX}")
    try:
        inflater = zlib.decompressobj()
        packed = inflater.decompress(base64.b85decode(token.removeprefix(PREFIX)), CASE_BYTES_MAX)
        if not inflater.eof:  # the input is truncated, or larger than any valid case
            raise ValueError("incomplete")
        code, table = unpackb(packed)
    except ValueError, TypeError, zlib.error, UnpackException:
        raise InvalidInput("this replay token is damaged: copy all of it, in single quotes") from None
    try:
        case = format_for(table).read_token(table, "token")
    except RecursionError:  # from a message that shows the value
        raise InvalidInput("this replay token is damaged: its values are nested too deeply") from None
    return case, _warning(code, code_hash(case))


def _warning(code: object, here: str) -> str:
    if code == here:
        return ""
    return f"this token was made by other sources ({code}, here {here}): the execution may differ"


def code_hash(case: Case) -> str:
    """Return a short hash of quorker's sources that decide a run of this case."""
    return packages_hash(case.subject.packages)


def packages_hash(names: Iterable[str]) -> str:
    """Return a short hash of the Python files of those of these packages that are installed."""
    digest = blake2b(digest_size=6)
    specs = filter(None, map(find_spec, names))
    for folder in (Path(each) for spec in specs for each in spec.submodule_search_locations or ()):
        for path in sorted(folder.rglob("*.py")):
            digest.update(path.relative_to(folder).as_posix().encode() + b"\0")
            digest.update(path.read_bytes().replace(b"\r\n", b"\n") + b"\0")
    return digest.hexdigest()


def replay_line(case: Case, mutant: str = "") -> str:
    """Return the command that repeats this case, with its mutant."""
    return f"quorker sim replay '{token_of(case)}'{_options(simulation=case.subject.imported, mutant=mutant)}"


def file_line(file: str | Path, mutant: str = "", seed: int | None = None) -> str:
    """Return the command that repeats a saved file, or one of its seeds."""
    path = Path(file).as_posix()
    options = _options(seed="" if seed is None else str(seed), mutant=mutant)
    return f"quorker sim replay {shlex.quote(f'./{path}' if path.startswith('-') else path)}{options}"


def seed_line(seed: int, profile: str, mutant: str = "") -> str:
    """Return the command that repeats a seed of a profile."""
    return f"quorker sim replay --seed {seed}{_options(profile=profile, mutant=mutant)}"


def _options(**values: str) -> str:
    return "".join(f" --{name} {shlex.quote(value)}" for name, value in values.items() if value)


def simulation_seed_line(seed: int, simulation: str) -> str:
    """Return the command that repeats a seed of a user's simulation and prints its events."""
    return f"quorker sim replay --seed {seed} --simulation {shlex.quote(simulation)} --trace"
