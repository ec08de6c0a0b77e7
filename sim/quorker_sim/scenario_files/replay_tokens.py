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
from quorker_sim.scenario_files.case_codec import RAW, from_table, to_table
from quorker_sim.cluster.files.case_keys import CaseKeys
from quorker_sim.scenario_files.limits import check_keys

PREFIX: Final = "rs1:"
TWIN_PACKAGES: Final = ("quorker_sim", "quorker_core")
REAL_PACKAGES: Final = (*TWIN_PACKAGES, "quorker_transport", "quorker")
CASE_BYTES_MAX: Final = 1 << 24
LEVELS_OF_0_2: Final = {"supports": 3, "upgrades_to": 4}
"""These format levels were the defaults up to version 0.2.0, so replay tokens of those versions
omit them."""


def token_of(case: Case) -> str:
    """Return a replay token, which encodes the whole case as printable text without spaces."""
    packed: bytes = packb([code_hash(case), to_table(CaseKeys.of(case), RAW)])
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
        keys = from_table(CaseKeys, table, "token", RAW)
    except RecursionError:  # from a message that shows the value
        raise InvalidInput("this replay token is damaged: its values are nested too deeply") from None
    keys = keys.with_jobs(
        **{key: at for key, at in LEVELS_OF_0_2.items() if key not in table.get("jobs", ())}
    )
    check_keys(keys, "token")
    return keys.case, _warning(code, code_hash(keys.case))


def _warning(code: object, here: str) -> str:
    if code == here:
        return ""
    return f"this token was made by other sources ({code}, here {here}): the execution may differ"


def code_hash(case: Case) -> str:
    """Return a short hash of quorker's sources that decide a run of this case."""
    return packages_hash(REAL_PACKAGES if case.subject.has_production_code else TWIN_PACKAGES)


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
