"""`make test-versions`: the tests with the newest versions that `pyproject.toml` allows on each
Python that users may have, and with the lowest versions on the oldest of these Pythons. Many of the
lowest versions cannot be installed on a later one, so the second Python tests only the bounds that
depend on the version of Python.

Each combination has its own environment in `.venv/versions/`. The last lines say how each one
ended, and which Python was not found.
"""

from __future__ import annotations

import os
import re
import runpy
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[1]
SUPPORTED: Final = ("3.11", "3.12", "3.13", "3.14", "3.15")
PYTHONS: Final = os.environ.get("PYTHONS", "").split() or SUPPORTED
"""Versions or paths of interpreters, the oldest first."""
FOR_TOOLS: Final = ("bench", "docs", "lint", "notebooks", "test")  # extras that no user of quorker needs
FOR_OLD_VERSIONS: Final = (
    "httpx",  # The test client of an old Starlette does not know httpx2.
    "werkzeug==2.0.0",  # Flask 2.0.0 fails with later versions, but does not exclude them.
    *("fastapi", "opentelemetry-sdk"),  # pip chooses the versions that fit Starlette and the API.
)
NAME_AND_LOWEST: Final = re.compile(r"([\w.-]+)(?:\[.*\])?>=([\w.]+)(?:,<[\w.]+)?(?:; *(.*))?")


def lowest_versions(*, only_with_marker: bool) -> list[str]:
    """Requirements for pip: each dependency at the lowest version that is declared."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = [needs for extra, needs in project["optional-dependencies"].items() if extra not in FOR_TOOLS]
    found = [
        NAME_AND_LOWEST.fullmatch(need) for needs in (project["dependencies"], *extras) for need in needs
    ]
    pins = [each.groups(default="") for each in found if each is not None]
    marked = [f"{name}=={version}; {marker}" for name, version, marker in pins if marker]
    plain = [f"{name}=={version}" for name, version, marker in pins if not marker]
    return [*marked, "django==6.0"] if only_with_marker else [*marked, *plain, *FOR_OLD_VERSIONS]


def find_python(version: str) -> str | None:
    """Return the interpreter of this version, from the PATH or from pyenv."""
    candidates = runpy.run_path(str(ROOT / "sim/quorker_sim/runner/pythons.py"))["python_candidates"]
    for python in [version] if "/" in version else candidates(version):
        try:
            subprocess.run([python, "-c", ""], check=True, capture_output=True)
        except (OSError, subprocess.CalledProcessError):
            continue
        return python
    return None


def prepare(python: str, version: str, *, lowest: bool) -> Path:
    """An environment with quorker and its tests. Returns its interpreter."""
    home = ROOT / ".venv/versions" / f"{version}-{'lowest' if lowest else 'newest'}"
    inside = home / "bin/python"
    if not inside.exists():
        subprocess.run([python, "-m", "venv", home], check=True)
    install = [inside, "-m", "pip", "install", "--quiet", "--no-warn-conflicts"]
    subprocess.run(
        [*install, "--upgrade", "--upgrade-strategy", "eager", "-e", f"{ROOT}[all,test]"], check=True
    )
    if lowest:  # This is a second step, because tools such as JupyterLab ask for later versions.
        pins = lowest_versions(only_with_marker=version != PYTHONS[0])
        subprocess.run([*install, "-e", f"{ROOT}[all]", *pins], check=True)
    return inside


def installed_pythons(results: dict[str, str]) -> Iterator[tuple[str, str]]:
    """Versions and their interpreters. Notes those that are missing."""
    for version in PYTHONS:
        python = find_python(version)
        if python is None:
            results[f"Python {version}"] = "SKIPPED: it is not installed"
        else:
            yield version, python


def main(arguments: list[str]) -> int:
    results: dict[str, str] = {}
    for version, python in installed_pythons(results):
        for lowest in (True, False) if version in PYTHONS[:2] else (False,):
            name = f"Python {version}, {'lowest' if lowest else 'newest'} versions"
            print(f"--- {name}", flush=True)
            try:
                inside = prepare(python, version, lowest=lowest)
            except subprocess.CalledProcessError:
                results[name] = "FAILED: these versions cannot be installed together"
                continue
            ran = subprocess.run([inside, "-m", "pytest", "-q", *arguments], cwd=ROOT, check=False)
            results[name] = "passed" if ran.returncode == 0 else "FAILED"
    print(*(f"{name}: {result}" for name, result in results.items()), sep="\n")
    return int(any(result.startswith("FAILED") for result in results.values()))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
