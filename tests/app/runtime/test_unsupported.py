"""What cannot work says so, with the remedy, when the app is opened."""

import subprocess
import sys
from types import SimpleNamespace

import pytest

from quorker import App
from quorker_core.errors import ConfigurationError

OTHER_SYSTEM = """
import errno, os, platform, signal, sys, sysconfig, time
import trio

SYSTEM = sys.argv[1]
WITHOUT = {
    "Windows": {
        os: ("register_at_fork", "fork", "geteuid", "killpg", "setsid", "posix_fallocate", "fdatasync", "statvfs"),
        time: ("clock_gettime", "clock_gettime_ns", "CLOCK_MONOTONIC", "CLOCK_BOOTTIME"),
        signal: ("pthread_sigmask", "SIGKILL", "SIGHUP", "SIGUSR1"),
    },
    "Darwin": {
        errno: ("EUCLEAN", "EBADE", "EBADFD", "EMEDIUMTYPE", "ENOMEDIUM", "ENONET", "EREMOTEIO"),
        os: ("posix_fallocate", "posix_fadvise", "fdatasync", "sched_getaffinity", "O_DIRECT", "O_TMPFILE"),
        time: ("CLOCK_BOOTTIME",),
    },
}
for module, names in WITHOUT[SYSTEM].items():
    for name in names:
        delattr(module, name)
if SYSTEM == "Windows":
    sys.modules |= dict.fromkeys(("fcntl", "resource", "pwd", "termios"))
platform.system = lambda: SYSTEM

from quorker import App

app = App("elsewhere")


@app.task
async def double(number: int) -> int:
    return 2 * number
"""
ON_WINDOWS = """
for opening in (app.node("data"), app.connect(sys.argv[2], workers=1)):
    try:
        opening.__enter__()
    except Exception as error:
        print(error)
with app.connect(sys.argv[2]):
    print(double.enqueue(4).result(timeout=60))
"""
ON_MACOS = """
for _ in range(2):
    with app.node(sys.argv[2], workers=1):
        print(double.enqueue(4).result(timeout=60), flush=True)
"""


def run_elsewhere(script: str, system: str, argument: str) -> list[str]:
    command = [sys.executable, "-c", OTHER_SYSTEM + script, system, argument]
    ran = subprocess.run(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False, timeout=120
    )
    assert ran.returncode == 0, ran.stdout
    return ran.stdout.splitlines()


@pytest.mark.slow
def test_windows_may_connect_but_not_run_jobs(app: App, tmp_path) -> None:
    @app.task
    async def double(number: int) -> int:
        return 2 * number

    with app.node(tmp_path, cluster="elsewhere", workers=1) as node:
        *refusals, result = run_elsewhere(ON_WINDOWS, "Windows", node.address)
    assert len(refusals) == 2
    for refusal in refusals:
        assert refusal.startswith("members and workers do not run on Windows: run them on Linux, in WSL")
    assert result == "8"


@pytest.mark.slow
def test_running_on_macos_causes_one_warning(tmp_path) -> None:
    warning = "quorker is not tested on macOS: use it there for development only"
    assert run_elsewhere(ON_MACOS, "Darwin", str(tmp_path)) == [warning, "8", "8"]


@pytest.mark.slow
def test_sync_tasks_defined_in_a_script_on_standard_input_are_refused(tmp_path) -> None:
    script = """
from quorker import App

app = App("typed")


@app.task
def plain() -> None: ...


app.node("data", workers=1).__enter__()
"""
    ran = subprocess.run(
        [sys.executable], input=script, cwd=tmp_path, capture_output=True, text=True, check=False, timeout=60
    )
    assert "tasks from a prompt or from standard input have none: put them in a file" in ran.stderr


@pytest.mark.slow
def test_error_explains_that_the_module_was_both_run_as_a_script_and_imported(tmp_path) -> None:
    (tmp_path / "site_app.py").write_text("""
from quorker import App, NotConnected

app = App("site")

if __name__ == "__main__":
    import site_app

    with app.node("data", workers=0):
        try:
            site_app.app.job("a").state()
        except NotConnected as error:
            print(error)
""")
    command = [sys.executable, "site_app.py"]
    said = subprocess.run(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True, check=True).stdout
    assert "its module was started as a script and imported too" in said


@pytest.mark.parametrize(
    ("library", "patcher", "question"),
    [("gevent", "gevent.monkey", "is_module_patched"), ("eventlet", "eventlet.patcher", "is_monkey_patched")],
)
def test_green_threads_are_refused(app: App, monkeypatch, library, patcher, question) -> None:
    patched = SimpleNamespace(**{question: lambda name: name == "socket"})
    monkeypatch.setitem(sys.modules, patcher, patched)
    for opening in (app.node(), app.connect("127.0.0.1:1")):
        with pytest.raises(ConfigurationError, match=f"{library} has patched .* gthread"):
            opening.__enter__()


def test_under_gevent_only_flask_pages_that_use_the_cluster_fail(app: App, monkeypatch, caplog) -> None:
    from flask import Flask

    from quorker.contrib.flask import init_flask

    web = Flask("site")
    web.testing = True
    init_flask(web, app, app.connect("127.0.0.1:1"))
    web.add_url_rule("/", "home", lambda: "home")
    web.add_url_rule("/job", "job", lambda: app.job("a").state())
    monkeypatch.setitem(sys.modules, "gevent.monkey", SimpleNamespace(is_module_patched=lambda _: True))
    assert web.test_client().get("/").text == "home"
    with pytest.raises(ConfigurationError, match=r"gevent has patched .* gthread"):
        web.test_client().get("/job")
    assert web.test_client().get("/").text == "home"
    assert caplog.text.count("requests that use quorker will fail, because gevent has patched") == 1
