"""A command may name an installed console script."""

import sys

import pytest

from quorker_core.errors import InvalidInput
from quorker_sim import Programs
from tests.sim.programs.running import run_call

pytestmark = pytest.mark.slow

SCRIPT = """
import os, sys

def main():
    return f"script {os.path.basename(sys.argv[0])} {sys.argv[1:]} {os.environ.get('ROLE')}"

def succeed():
    return 0
"""
MODULE = "raise SystemExit('module')"
ENTRY_POINTS = """
[console_scripts]
till = till.cli:main
till-admin = till.cli:main [extra]
till-migrate = till.cli:succeed
single_till = single_till:main
"""


@pytest.fixture(autouse=True)
def write(tmp_path, monkeypatch):
    def write(name, text=""):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)

    write("site-packages/till/__init__.py")
    write("site-packages/till/cli.py", SCRIPT)
    write("site-packages/single_till.py", SCRIPT)
    write("site-packages/till-1.dist-info/METADATA", "Name: till\nVersion: 1")
    write("site-packages/till-1.dist-info/entry_points.txt", ENTRY_POINTS)
    monkeypatch.syspath_prepend(tmp_path / "site-packages")
    monkeypatch.chdir(tmp_path)
    yield write
    for name in ("till", "till.cli", "till.__main__", "single_till"):
        sys.modules.pop(name, None)


def end_of(command):
    return run_call(int, {"web": command}).violation.detail


@pytest.mark.parametrize("name", ["till", "till-admin", "single_till"])
def test_a_script_gets_its_arguments_and_exits_with_its_result(name):
    assert f"script {name} ['-v'] a" in end_of(["till-migrate", f"ROLE=a {name} -v"])


def test_a_folder_of_the_same_name_does_not_hide_a_script(write):
    write("till/env.py")
    assert "script till" in end_of("till")


@pytest.mark.parametrize("file", ["site-packages/till/__main__.py", "till.py"])
def test_a_module_that_can_run_comes_before_a_script(write, file):
    write(file, MODULE)
    assert end_of("till").endswith(": module")


def test_python_runs_no_script():
    assert "cannot be directly executed" in end_of("python -m till")


def test_an_unknown_name_is_refused():
    with pytest.raises(InvalidInput, match=r"no module tilt in .* and no such console script"):
        Programs({"web": "tilt"})


def test_script_runs_if_the_main_module_only_defines_its_function(write):
    write("site-packages/till/__main__.py", SCRIPT)
    write("site-packages/till-1.dist-info/entry_points.txt", "[console_scripts]\ntill = till.__main__:main")
    assert "script till ['migrate']" in end_of("till migrate")
