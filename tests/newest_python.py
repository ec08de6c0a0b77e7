"""`make test-newest`: runs the tests that depend on the interpreter on the newest Python.

`NEWEST=/path/to/python3` names that Python. Otherwise the newest supported version is taken from
the PATH or pyenv, or installed with micromamba if that is present. The environment is in
`.venv/newest/`, and has only the packages that these tests need.

To support a new version of Python:

1. Add it to `SUPPORTED` in `tests/other_versions.py`, `CANDIDATES` in the `Makefile`, and
   `VERSIONS` in `sim/quorker_sim/runner/determinism.py`.
2. Run `make clean` and `make test PY=...`. If a pinned package has no wheel for the new version,
   give it a second line with a `python_version` marker in `constraints.txt`.
3. Run `make test-newest`, which also checks the uses in `tests/project/private-apis.md`.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

from other_versions import ROOT, SUPPORTED, find_python

HOME: Final = ROOT / ".venv/newest"
PACKAGES: Final = (
    *(
        "-e",
        ".[celery,cli,dashboard,django,faults,otel,sim]",
        "pytest",
        "pytest-timeout",
        "pytest-trio",
        "pytest-xdist",
    ),
    *("fastapi", "flask", "httpx2", "opentelemetry-sdk", "pydantic", "requests"),
    *("sqlalchemy", "trustme", "uvicorn"),
)
QUICK_TESTS: Final = (
    "tests/app/durable/test_misuse.py",  # frames, threads and trace functions
    "tests/app/durable/test_timeouts.py",
    "tests/app/runtime",  # bytecode, imports and lazy annotations
    "tests/app/test_lending.py",  # what tasks and threads wait for
    "tests/app/testing/faults/test_exploring_decorator.py",  # greenlets
    "tests/app/testing/test_app_under_test.py",  # one event loop inside another
    "tests/app/testing/test_draining.py",
    "tests/app/values",  # annotations and tracebacks
    "tests/app/worker/test_other_libraries.py",  # worker processes
    "tests/sim/programs/test_databases.py",
    "tests/sim/programs/test_memory.py",  # the import system
    "tests/sim/programs/test_threads.py",  # locks, threads and pools
    "tests/sim/programs/test_machine.py",  # the standard library in a simulated program
    "tests/sim/programs/test_network.py",
    "tests/sim/programs/test_tls.py",
)
ASSUMPTIONS: Final = (
    "tests/project/test_private_apis.py::test_every_assumption_holds_on_this_python_and_these_libraries"
)
SLOW_TESTS: Final = (
    "tests/app/contrib/django/test_in_project.py",  # Django 6's own tasks; Python 3.11 has a backport
    "tests/app/worker/test_other_libraries.py::test_task_of_a_script_uses_a_process_pool_with_each_start_method",
)


def newest_python() -> str | None:
    if named := os.environ.get("NEWEST"):
        return find_python(named) or sys.exit(
            f"NEWEST={named} cannot be run: name a path, or a version such as 3.14"
        )
    return find_python(SUPPORTED[-1]) or from_micromamba(SUPPORTED[-1])


def from_micromamba(version: str) -> str | None:
    prefix = HOME / f"python{version}"
    if not (prefix / "bin/python").exists() and shutil.which("micromamba"):
        create = ["micromamba", "create", "-qy", "-p", prefix, "--override-channels", "-c", "conda-forge"]
        subprocess.run([*create, f"python={version}"], check=False)
    return find_python(str(prefix / "bin/python"))


def prepare(python: str) -> Path:
    """Make the environment anew, because `python` may be another one than last time."""
    subprocess.run([python, "-m", "venv", "--clear", "--without-pip", HOME / "venv"], check=True)
    inside = HOME / "venv/bin/python"
    pip = [sys.executable, "-m", "pip", "--python", inside, "--disable-pip-version-check"]
    subprocess.run(
        [*pip, "install", "-q", "--no-compile", "-c", "constraints.txt", *PACKAGES], cwd=ROOT, check=True
    )
    return inside


def main() -> int:
    if (python := newest_python()) is None:
        print(
            f"\n{'!' * 100}\nSKIPPED: Python {SUPPORTED[-1]} is not installed, so NO test ran on it. Install it, "
            f"or name another:\n    make test-newest NEWEST=/path/to/python3\n{'!' * 100}\n"
        )
        return 0
    pytest = [prepare(python), "-m", "pytest"]
    runs = ([ASSUMPTIONS, *SLOW_TESTS], ["-n", "2", "--dist", "loadfile", "-m", "not slow", *QUICK_TESTS])
    codes = [subprocess.run([*pytest, *each], cwd=ROOT, check=False).returncode for each in runs]
    return int(any(codes))


if __name__ == "__main__":
    sys.exit(main())
