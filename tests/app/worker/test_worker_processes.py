"""Worker processes on real hosts: the reset between jobs, their exit, signals and programs."""

import logging
import os
import signal
import sys
from pathlib import Path

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from quorker.options import ProcessLimits
from quorker.runtime.importing import Postponed
from quorker.worker import children
from quorker.worker.pool import INTERRUPTIONS_MAX, open_child_pool
from quorker.worker.watchdog import LeaseOver
from quorker_core.jobs.commands.new_job import JobGrant, grant_to_wire
from quorker_jepsen_like.waiting import until
from tests.app.worker import test_children
from tests.app.worker.test_children import Alive, failure, no_requests, result

pytestmark = [pytest.mark.slow, pytest.mark.trio]


def call(qualname, *args):
    file = str(Path(__file__).with_name("host_functions.py"))
    return test_children.call(qualname, *args)._replace(module_name="host_functions", module_file=file)


LATE_SETTINGS = """
import os, signal, warnings
os.environ["API_KEY"] = "abc"
del os.environ["UNWANTED"]
signal.signal(signal.SIGUSR1, signal.SIG_IGN)
warnings.filterwarnings("ignore", "noise")
"""


@pytest.mark.parametrize("how", ["statement", "import_module"])
async def test_cleanup_after_a_job_keeps_settings_made_by_a_module_that_the_job_imported(
    tmp_path, monkeypatch, how
):
    (tmp_path / "late_settings.py").write_text(LATE_SETTINGS)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("UNWANTED", "yes")
    kept = {"environment": [None, "abc", None, None], "handler": True, "filter": True}
    async with open_child_pool(1) as pool:
        await result(pool, call("import_late", how))
        assert [await result(pool, call("read_settings")) for _ in range(2)] == [kept, kept]


@pytest.mark.parametrize(("max_age", "is_reused"), [(0, False), (None, True)])
async def test_django_connection_is_closed_when_dead_or_too_old(tmp_path, monkeypatch, max_age, is_reused):
    monkeypatch.chdir(tmp_path)
    async with open_child_pool(1) as pool:
        were_open = [
            await result(pool, call("query_database", max_age, drop)) for drop in (False, True, False)
        ]
    assert were_open == [False, is_reused, False]


@pytest.mark.parametrize("leaves_thread", [False, True])
async def test_atexit_handlers_run_before_a_worker_process_ends(tmp_path, leaves_thread):
    async with open_child_pool(1) as pool:
        await result(pool, call("register_exit_handler", str(tmp_path / "file"), leaves_thread))
    assert (tmp_path / "file").read_text() == "flushed"


async def test_exit_handler_that_hangs_is_killed_with_a_warning(monkeypatch, caplog):
    monkeypatch.setattr(children, "DISMISS_SECONDS", 0.05)
    async with open_child_pool(1) as pool:
        await result(pool, call("never_exit"))
    assert "atexit handlers took over 0.05 s" in caplog.text


async def test_idle_worker_process_is_ended_after_the_idle_time_limit(monkeypatch):
    monkeypatch.setattr("quorker.worker.pool.IDLE_SECONDS_MAX", 0.05)
    async with open_child_pool(1) as pool:
        first = await result(pool, call("process_id"))
        await trio.to_thread.run_sync(until, lambda: pool.ended["idle"], "the process ends")
        assert await result(pool, call("process_id")) != first


async def test_idle_worker_process_is_kept_on_request(monkeypatch):
    monkeypatch.setattr("quorker.worker.pool.IDLE_SECONDS_MAX", 0)
    async with open_child_pool(1, keep_processes=1) as pool:
        first = await result(pool, call("process_id"))
        await wait_all_tasks_blocked(0.01)
        assert await result(pool, call("process_id")) == first


@pytest.mark.linux
async def test_memory_limit_that_is_too_low_for_a_single_job_causes_only_one_warning(caplog):
    async with open_child_pool(1, limits=ProcessLimits(memory_mib=1)) as pool:
        for _ in range(2):
            await result(pool, call("process_id"))
    (warning,) = [record.getMessage() for record in caplog.records if record.levelno == logging.WARNING]
    assert "--max-memory-per-process is 1." in warning


async def test_forking_twice_in_a_task_closes_none_of_its_files_and_blocks_no_signals(tmp_path):
    async with open_child_pool(1) as pool:
        await result(pool, call("fork_twice", str(tmp_path / "file")))
    assert (tmp_path / "file").read_text() == "blocked: 0"


@pytest.mark.linux
@pytest.mark.parametrize("end", ["cancelled", "watchdog", "died"])
async def test_subprocesses_in_their_own_process_group_or_session_end_with_the_job(tmp_path, end):
    alive, lease_seconds = Alive(tmp_path / "alive"), 600

    async def run():
        wanted = call("start_programs", alive.path, "die" if end == "died" else "hang")
        if end == "watchdog":
            with pytest.raises(LeaseOver):
                await pool.run(wanted, no_requests, print)
        else:
            await pool.run(wanted, no_requests, print)

    async with open_child_pool(1, lambda: lease_seconds) as pool, trio.open_nursery() as nursery:
        nursery.start_soon(run)
        await alive.wait_started()
        if end == "cancelled":
            nursery.cancel_scope.cancel()
        elif end == "watchdog":
            lease_seconds = 0
    await alive.wait_gone()


@pytest.mark.linux
async def test_each_way_for_a_process_to_die_has_a_message(capfd):
    unnamed = signal.SIGRTMIN + 3
    async with open_child_pool(1) as pool:
        assert (
            f"was killed by signal {unnamed} before" in (await failure(pool, call("die_of", unnamed))).message
        )
        assert "C has crashed" in (await failure(pool, call("die_of", int(signal.SIGABRT)))).message
        assert "in die_of" in capfd.readouterr().err
        with trio.fail_after(60):
            assert "exit code 7" in (await failure(pool, call("die_after_a_fork_in_c"))).message


async def test_job_that_fails_after_a_stop_signal_to_all_processes_returns_to_its_queue():
    async with open_child_pool(1) as pool:
        for number in (signal.SIGTERM, signal.SIGHUP):
            wanted = call("fail_after_signal", int(number))
            with pytest.raises(Postponed, match="after a stop signal to all processes"):
                await pool.run(wanted, no_requests, print)
        assert (await failure(pool, call("nothing"))).kind.endswith("ConfigurationError")
        grant = JobGrant(*wanted.grant[:5], 3, 0, 0, 3 + INTERRUPTIONS_MAX)
        assert (await failure(pool, wanted._replace(grant=grant_to_wire(grant)))).kind == "SystemExit"


async def test_worker_process_starts_even_if_sys_executable_is_not_python(monkeypatch):
    monkeypatch.setattr(sys, "executable", "/usr/bin/uwsgi")
    async with open_child_pool(1) as pool:
        assert await result(pool, call("process_id")) != os.getpid()
