"""The tour and the demo work in imitations of macOS and Windows, which lack every name of the
system's modules that typeshed lists as absent there."""

import ast
import json
import os
import subprocess
import sys
from functools import cache
from importlib.util import find_spec
from pathlib import Path
from types import SimpleNamespace

import pytest

from quorker import App

pytestmark = [pytest.mark.slow, pytest.mark.linux]  # The imitations stand on Linux.

HERE = Path(__file__).parent
STUBS = Path(find_spec("mypy").origin).parent / "typeshed/stdlib"
MODULES = "errno faulthandler fcntl grp mmap os pty pwd resource select selectors signal socket termios time"


@cache
def statements_of(module):
    stub = STUBS / f"{module}.pyi"
    return ast.parse((stub if stub.exists() else STUBS / module / "__init__.pyi").read_text()).body


def names_in(statements, platform):
    """Yield the names that a stub defines for this platform."""
    system = SimpleNamespace(platform=platform, version_info=sys.version_info)
    for each in statements:
        match each:
            case ast.If(test, body, orelse):
                yield from names_in(body if eval(ast.unparse(test), {"sys": system}) else orelse, platform)
            case ast.FunctionDef(name) | ast.ClassDef(name) | ast.AnnAssign(ast.Name(name)):
                yield name
            case ast.Assign([ast.Name(name)]):
                yield name
            case ast.ImportFrom(names=aliases):
                yield from (alias.name for alias in aliases if alias.asname == alias.name)


def absent_on(platform):
    """Return the modules that the platform lacks, and the names that it lacks in the others."""
    modules, names = [], {}
    for module in MODULES.split():
        here, there = (set(names_in(statements_of(module), each)) for each in ("linux", platform))
        if there:
            names[module] = sorted(here - there)
        else:
            modules.append(module)
    return {"modules": modules, "names": names}


@pytest.fixture
def run_on(tmp_path):
    def run(platform, *arguments):
        settings = {"platform": platform, "full_syncs": str(tmp_path / "full_syncs"), **absent_on(platform)}
        (tmp_path / "system.json").write_text(json.dumps(settings))
        ran = subprocess.run(
            [sys.executable, *arguments],
            env=os.environ | variables,
            cwd=tmp_path,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        assert ran.returncode == 0, ran.stdout
        return ran.stdout

    variables = {
        "IMITATED_SYSTEM": str(tmp_path / "system.json"),
        "PYTHONPATH": os.pathsep.join([str(HERE / "imitation"), *filter(None, [os.getenv("PYTHONPATH")])]),
        "TMPDIR": str(tmp_path / ("long" * 25)),  # No socket fits below it.
    }
    Path(variables["TMPDIR"]).mkdir()
    return run


def test_typeshed_names_what_the_systems_lack():
    macos, windows = absent_on("darwin"), absent_on("win32")
    assert "EUCLEAN" in macos["names"]["errno"]
    assert "fdatasync" in macos["names"]["os"]
    assert {"fcntl", "resource"} <= set(windows["modules"])
    assert "SIGURG" in windows["names"]["signal"]
    assert "MSG_NOSIGNAL" in windows["names"]["socket"]


def test_tour_of_macos(run_on, tmp_path):
    printed = run_on("darwin", HERE / "tour.py")
    assert "ok first_jobs_run" in printed
    assert printed.count("quorker is not tested on macOS: use it there for development only") == 1
    synced = (tmp_path / "full_syncs").read_text()
    for path in ("/data\n", "/data/wal/", "/.quorker-partial-", "/restored\n", "/large/tour/a/b\n"):
        assert path in synced


def test_demo_on_macos(run_on):
    """Kills need many more jobs, because each waits until its member runs one."""
    printed = run_on("darwin", "-m", "quorker", "demo", "--jobs", "10", "--kills", "0", "--no-blackout")
    assert "no job was lost, stuck or completed twice" in printed


def test_tour_of_windows(run_on, tmp_path):
    app = App("tour")

    @app.task(name="double")
    async def double(number: int) -> int:
        return 2 * number

    secret = tmp_path / "key"
    secret.write_text("the secret of the tour")
    with app.node(tmp_path / "member", listen="127.0.0.1:0", secret=secret, workers=1) as node:
        printed = run_on("win32", HERE / "tour.py", node.address, secret)
    assert "ok clients_connect" in printed


def test_seed_on_the_stack_engine_reports_no_false_violation_on_windows(run_on):
    assert "1 run" in run_on("win32", "-m", "quorker", "sim", "fuzz", "--seeds", "1", "--profile", "product")


def test_fault_tests_of_real_processes_are_refused_in_one_line_on_windows(run_on):
    program = """if True:
        import importlib, sys
        for command in sys.argv[1:]:
            sys.argv = command.split()
            try:
                importlib.import_module(f"quorker_jepsen_like.{sys.argv[0]}").main()
            except SystemExit as end:
                print(end)
    """
    commands = (
        "chaos.run",
        "real.run --all",
        "rehearsal.run",
        "fleet",
        "kill_single",
        "recurring_kills",
        "soak",
    )
    refusal = "a test of real processes needs Linux, macOS or WSL: run it there"
    assert run_on("win32", "-c", program, *commands).splitlines() == [refusal] * len(commands)
