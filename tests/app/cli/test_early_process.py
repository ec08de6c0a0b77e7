"""`quorker worker` starts its first worker process beside its own imports."""

import os
import resource
import subprocess
import sys

import psutil
import pytest

from quorker import App
from quorker.runtime import early_process
from quorker_jepsen_like.commands import COMMAND

pytestmark = pytest.mark.slow

TASKS = """
import os, psutil
from quorker import App

app = App("shop")
print(*[each.pid for each in psutil.Process().children()], end=" ", flush=True)

@app.task
{kind}def pid() -> int:
    return os.getpid()
"""
needs_two_cpus = pytest.mark.skipif(early_process.usable_cpus() < 2, reason="one CPU starts no early process")


def children():
    return {each.pid for each in psutil.Process().children()}


@needs_two_cpus
@pytest.mark.parametrize("kind", ["", "async "], ids=["sync", "async"])
def test_process_that_started_before_the_app_runs_the_first_sync_job_or_ends(tmp_path, kind):
    app = App("shop")

    @app.task
    def pid() -> int: ...

    (tmp_path / "shop.py").write_text(TASKS.format(kind=kind))
    command = [*COMMAND, "worker", "shop:app", "--address", f"unix:{tmp_path / 'data'}", "--stop-at-eof"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with (
        app.node(tmp_path / "data", profile="fast", workers=0),
        subprocess.Popen(command, cwd=tmp_path, **pipes) as worker,
    ):
        early = int(worker.stdout.readline().split()[0])
        assert pid.enqueue().result(timeout=60) == (worker.pid if kind else early)
        assert psutil.pid_exists(early) != bool(kind)
        worker.communicate(timeout=60)
    assert not psutil.pid_exists(early)


@pytest.mark.parametrize("change", ["nothing", "environment", "directory", "umask", "limit"])
def test_early_process_is_used_only_if_it_has_what_a_new_one_would_inherit(
    monkeypatch, request, tmp_path, change
):
    monkeypatch.setattr(early_process, "usable_cpus", lambda: 2)
    before = children()
    with early_process.early_process():
        assert len(children() - before) == 1
        if change == "environment":
            monkeypatch.setenv("SHOP_SETTINGS", "production")
        elif change == "directory":
            monkeypatch.chdir(tmp_path)
        elif change == "umask":
            umask = os.umask(0o077)
            os.umask(umask ^ 0o001)
            request.addfinalizer(lambda: os.umask(umask))
        elif change == "limit":
            soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
            resource.setrlimit(resource.RLIMIT_NOFILE, (soft - 1, hard))
            request.addfinalizer(lambda: resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard)))
        if taken := early_process.take_early_process():
            taken.end()
        assert (taken is not None) == (change == "nothing")
        assert children() == before


@pytest.mark.parametrize("cpus", [1, 2])
def test_early_process_needs_a_second_cpu_and_ends_with_the_command(monkeypatch, cpus):
    monkeypatch.setattr(early_process, "usable_cpus", lambda: cpus)
    before = children()
    with early_process.early_process():
        assert len(children() - before) == cpus - 1
    assert children() == before


def test_early_process_exits_quietly_if_its_worker_dies_first(capfd):
    early = early_process.EarlyProcess()
    for descriptor in (early.orders, early.bell, early.replies):
        os.close(descriptor)
    assert (early.process.wait(60), capfd.readouterr().err) == (0, "")


def test_worker_imports_neither_the_job_store_nor_a_member():
    code = "import sys, quorker.cli.worker, quorker.worker.worker, quorker.application; print(*sys.modules)"
    modules = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=True
    ).stdout.split()
    unneeded = ("quorker_core.jobs.kernel", "quorker_core.raft.confchange", "quorker_transport.member.node")
    assert [name for name in modules if name.startswith(unneeded)] == []
