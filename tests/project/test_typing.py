"""mypy finds wrong arguments where a job is enqueued, and accepts the shop example."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
CALLS = Path(__file__).with_name("typed_calls.txt")
ERROR = re.compile(r"typed_calls\.py:(\d+): error: .*\[([a-z-]+)\]$", re.MULTILINE)


def mypy(path: Path) -> subprocess.CompletedProcess[str]:
    """Run mypy with the cache of `make types`, so that it does not check quorker again."""
    command = [sys.executable, "-m", "mypy", str(path)]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)


@pytest.mark.slow
def test_shop_example_passes_the_type_checker() -> None:
    ran = mypy(ROOT / "examples/shop/shop")
    assert ran.returncode == 0, ran.stdout


@pytest.mark.slow
def test_mypy_accepts_right_and_refuses_wrong_calls(tmp_path: Path) -> None:
    program = tmp_path / "typed_calls.py"
    program.write_text(CALLS.read_text())
    shown = mypy(program).stdout
    found = {(int(line), code) for line, code in ERROR.findall(shown)}
    lines = enumerate(CALLS.read_text().splitlines(), 1)
    wanted = {
        number: line.split("# E: ")[1].split(", ")
        for number, line in lines
        if "# E: " in line and '"""' not in line
    }
    assert {number for number, _ in found} == set(wanted), shown
    assert all(code in wanted[number] for number, code in found), shown


def test_packages_have_py_typed() -> None:
    """Without the marker, type checkers treat every import from quorker as Any."""
    packages = [path.parent for path in ROOT.glob("*/quorker*/__init__.py")]
    assert len(packages) >= 5
    assert [package for package in packages if not (package / "py.typed").exists()] == []
