"""An error of the user's import or hook keeps its traceback, its last line and its exit code."""

import subprocess
import sys

import pytest
import trio

from quorker import App, hooks
from quorker.cli import main
from quorker.cli.program import exit_code_of
from quorker.filters import CallHooks, call_hooks, call_hooks_blocking
from quorker_jepsen_like.commands import COMMAND

pytestmark = pytest.mark.slow

SHOP = """
import cyclopts, trio
from quorker import App
from quorker.errors import ConfigurationError, NotApplied
app = App("shop")

def open_database():
    raise {error}

async def open_pool():
    open_database()

{use}
"""
ERRORS = [
    ("ConnectionRefusedError('down')", 1, "down"),
    ("ExceptionGroup('all', [OSError('down')])", 1, "down"),
    ("ConfigurationError('down')", 2, "down"),
    ("cyclopts.CycloptsError(msg='down')", 2, "down"),
    ("NotApplied('down')", 4, "down"),
    ("trio.TooSlowError()", 5, "no answer in time"),
    (r"OSError('\x1b[2J')", 1, r"\x1b[2J"),
]


@pytest.fixture
def write_shop(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "outer_shop.py").write_text("import quorker\napp = quorker.App('shop', imports=['bad_shop'])")
    yield lambda error, use: (tmp_path / "bad_shop.py").write_text(SHOP.format(error=error, use=use))
    sys.modules.pop("outer_shop", None)


def open_database(*_):
    raise ConnectionRefusedError("down")


@pytest.mark.parametrize(("error", "code", "message"), ERRORS)
@pytest.mark.parametrize(
    "command", ["job check bad_shop:app", "cron prune --app outer_shop:app", "sim test bad_shop.py"]
)
def test_error_of_an_import_keeps_its_traceback(write_shop, capsys, command, error, code, message):
    write_shop(error, "open_database()")
    assert main(command.split()) == code
    printed = capsys.readouterr().err
    assert 'bad_shop.py", line 8, in open_database' in printed
    assert "\x1b" not in printed
    assert printed.splitlines()[-1].startswith("quorker: ")
    assert printed.endswith(f": {message}\n")


@pytest.mark.parametrize("target", ["no_such_shop:app", "outer_shop:nothing"])
def test_mistake_that_quorker_explains_stays_one_line(write_shop, capsys, target):
    write_shop("OSError", "import no_such_library")
    assert main(["job", "check", target]) == 2
    assert capsys.readouterr().err.count("\n") == 1


def test_missing_library_has_its_traceback_and_the_explanation(write_shop, capsys):
    write_shop("OSError", "import no_such_library")
    assert main(["job", "check", "outer_shop:app"]) == 2
    *traceback, last = capsys.readouterr().err.splitlines()
    assert "    import no_such_library" in traceback
    assert "not installed" in last


def test_error_outside_the_hooks_of_a_worker_stays_one_line(capsys):
    async def work():
        async with App("shop").during_worker():
            raise OSError("down")

    assert exit_code_of(lambda: trio.run(work)) == 1
    assert capsys.readouterr().err == "quorker: down\n"


@pytest.mark.parametrize("call", [call_hooks_blocking, lambda request: trio.run(call_hooks, request)])
def test_error_of_a_filter_keeps_its_traceback(capsys, call):
    assert exit_code_of(lambda: call(CallHooks((open_database,), None, is_after=False))) == 1
    assert "in open_database" in capsys.readouterr().err


def test_error_of_a_process_hook_is_logged_with_its_traceback(monkeypatch, caplog):
    monkeypatch.setattr(hooks, "_at_process_start", [open_database])
    with pytest.raises(ConnectionRefusedError):
        hooks.start_process()
    assert "in open_database" in caplog.text


@pytest.mark.parametrize(
    ("error", "use", "code"),
    [
        ("BrokenPipeError", "app.on_worker_start(open_database)", 141),
        ("OSError('down')", "app.on_worker_start(runs_in='asyncio')(open_pool)", 1),
        ("NotApplied('down')", "app.on_worker_start(runs_in='trio')(open_pool)", 4),
    ],
)
def test_error_of_a_start_hook_keeps_its_traceback(write_shop, error, use, code):
    write_shop(error, use)
    command = [*COMMAND, "node", "bad_shop:app", "--listen", "127.0.0.1:0"]
    ran = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert ran.returncode == code
    assert ran.stderr.count('bad_shop.py", line 8, in open_database') == 1


def test_missing_extra_of_a_lazy_import_prints_only_its_remedy(tmp_path):
    program = (
        "import sys; sys.modules['prometheus_client'] = None; from quorker.cli import main; sys.exit(main())"
    )
    words = f"node --cluster shop --data {tmp_path} --listen 127.0.0.1:0 --http 127.0.0.1:0".split()
    done = subprocess.run(
        [sys.executable, "-c", program, *words], capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stderr.count("\n")) == (2, 1), done.stderr
    assert "pip install 'quorker[metrics]'" in done.stderr
