"""Compares the Python, quorker and libraries of a Dask worker with those of the client.

All installed packages count, because nobody knows which of them a later seed will import.
"""

import platform
import re
import sys
from collections.abc import Mapping
from hashlib import blake2b
from importlib.metadata import Distribution, distributions
from pathlib import Path
from typing import Final

from quorker_core.version import VERSION
from quorker_sim.scenario_files.replay_tokens import ALL_PACKAGES, packages_hash

INSTALLERS: Final = ("pip", "setuptools", "wheel")  # `pip freeze` leaves them out too.
EDITABLE: Final = re.compile(r'"editable":\s*true')
REMEDY: Final = "install the same versions as here, and restart the worker"


def library_folders() -> list[Path]:
    """Return the folders of `sys.path` into which packages were installed."""
    folders = (Path(each).resolve() for each in sys.path)
    return [folder for folder in folders if any(folder.glob("*.dist-info"))]


def installed() -> dict[str, str]:
    """Return the versions by name. An editable package is the user's source, and has none."""
    found: dict[str, str] = {}
    for package in distributions(path=[*map(str, library_folders())]):
        try:
            metadata = package.metadata
        except FileNotFoundError:  # An interrupted installation can leave such a folder.
            continue
        origin = package.read_text("direct_url.json") or ""
        if "Name" in metadata and not EDITABLE.search(origin):
            name = re.sub(r"[-_.]+", "-", metadata["Name"]).lower()
            found.setdefault(name, metadata["Version"])
            if origin and name != "quorker":  # It comes from a folder or git, where edits keep the version.
                found.setdefault(f"{name} sources", _sources_hash(package))
    return {name: version for name, version in found.items() if name not in INSTALLERS} | {
        "Python": platform.python_version(),
        "quorker": f"{VERSION} (sources {packages_hash(ALL_PACKAGES)})",
    }


def _sources_hash(package: Distribution) -> str:
    """Combine the hashes that the installer has recorded for the modules of a package."""
    modules = (each for each in package.files or () if each.suffix == ".py" and ".." not in each.parts)
    lines = sorted(f"{each} {each.hash and each.hash.value}" for each in modules)
    return blake2b("\n".join(lines).encode(), digest_size=4).hexdigest()


def differences(ours: Mapping[str, str], theirs: Mapping[str, str]) -> str:
    """Name all that a worker has in another version."""
    names = sorted(name for name in ours.keys() & theirs.keys() if ours[name] != theirs[name])
    return ", ".join(f"{name} {theirs[name]} instead of {ours[name]}" for name in names)
