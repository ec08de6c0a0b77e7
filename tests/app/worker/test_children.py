"""Worker processes: results, errors, crashes and cleanup."""

import logging
import math
import os
import re
import signal
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from quorker.context import Notes
from quorker.runtime import importing
from quorker.runtime.importing import MAIN_IN_CHILD, CodeChanged
from quorker.telemetry import task_logging
from quorker.values.failure import Failure
from quorker.values.payload import decode_result, encode_call
from quorker.worker.child_protocol import ChildCall, pack_frame
from quorker.worker.children import AnswerRequest, Child, ChildOrder, Done
from quorker.worker.pool import ChildPool, open_child_pool
from quorker.worker.watchdog import LeaseOver
from quorker_core.jobs.commands.new_job import JobGrant, grant_to_wire

FUNCTIONS = Path(__file__).with_name("sync_functions.py")
pytestmark = [pytest.mark.slow, pytest.mark.trio]
notes: list[Notes] = []


def call(qualname: str, *args: object, result_bytes_max: int = 65536) -> ChildCall:
    packed = encode_call(args, {}, bytes_max=65536)
    grant = JobGrant("J1", 77, "mail", "t", packed, 3, 0, 0, 3)
    return ChildCall("sync_functions", str(FUNCTIONS), qualname, result_bytes_max, None, grant_to_wire(grant))


async def no_requests(ask: Any) -> Any:
    raise AssertionError(f"nothing is asked here, but {ask}")


async def echo(ask: Any) -> Any:
    return ["value", ask[2]["word"]]


async def result(pool: ChildPool, wanted: ChildCall, answer_request: AnswerRequest = no_requests) -> Any:
    outcome = await pool.run(wanted, answer_request, notes.append)
    assert isinstance(outcome, Done), outcome
    return decode_result(outcome.result)


async def failure(pool: ChildPool, wanted: ChildCall) -> Failure:
    outcome = await pool.run(wanted, no_requests, notes.append)
    assert isinstance(outcome, Failure), outcome
    return outcome


class Alive:
    """A named pipe that processes hold open until they exit."""

    def __init__(self, path: Path) -> None:
        os.mkfifo(path)
        self.path = str(path)
        self._descriptor = -1

    async def wait_started(self) -> None:
        self._descriptor = await trio.to_thread.run_sync(
            os.open, self.path, os.O_RDONLY, abandon_on_cancel=True
        )
        assert await self._read() == b"started\n"

    async def wait_gone(self) -> None:
        with trio.fail_after(30):
            assert await self._read() == b""
        os.close(self._descriptor)

    async def _read(self) -> bytes:
        return await trio.to_thread.run_sync(os.read, self._descriptor, 100, abandon_on_cancel=True)


@pytest.fixture
def alive(tmp_path: Path) -> Alive:
    return Alive(tmp_path / "alive")


async def test_worker_process_returns_results_and_is_reused() -> None:
    async with open_child_pool(2) as pool:
        assert await result(pool, call("add", 2, 3)) == 5
        assert await result(pool, call("Namespace.inner", 4)) == -4
        one = await result(pool, call("whoami"))
        assert one[:5] == ["J1", 77, 3, "mail", "t"]
        assert await result(pool, call("whoami")) == one  # the same process


async def test_garbage_collector_runs_and_sees_the_app_but_not_quorker() -> None:
    async with open_child_pool(1) as pool:
        assert await result(pool, call("garbage_collection")) == [True, True, False]


async def test_process_settings_that_a_job_changed_are_restored_before_the_next_job(tmp_path: Path) -> None:
    async with open_child_pool(1) as pool:
        before = await result(pool, call("surroundings"))
        changed = await result(pool, call("change_surroundings", str(tmp_path)))
        assert all(new != old for new, old in zip(changed, before, strict=True) if old != "C")
        assert await result(pool, call("surroundings")) == before


async def test_precision_that_an_import_in_a_job_sets_is_kept(tmp_path: Path) -> None:
    (tmp_path / "money.py").write_text("import decimal\ndecimal.setcontext(decimal.Context(prec=50))")
    code = "def work():\n import money, decimal\n decimal.getcontext().prec -= 1\n return decimal.getcontext().prec"
    (module := tmp_path / "rounding.py").write_text(f"import sys\nsys.path.append({str(tmp_path)!r})\n{code}")
    work = call("work")._replace(module_name=module.stem, module_file=str(module))
    async with open_child_pool(1) as pool:
        assert [await result(pool, work) for _ in range(3)] == [49, 49, 49]


@pytest.mark.parametrize("how", ["session", "connection", "atomic", "autocommit"])
async def test_transaction_that_a_job_leaves_open_is_rolled_back(how: str) -> None:
    def there(qualname: str, *args: object) -> ChildCall:
        return call(qualname, *args)._replace(
            module_name="leave_transactions", module_file=str(FUNCTIONS.with_name("leave_transactions.py"))
        )

    async with open_child_pool(1) as pool:
        await result(pool, there("leave_open", how))
        assert not any((await result(pool, there("open_transactions"))).values())


async def test_process_that_a_job_changed_permanently_is_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    home = tmp_path / "home"
    home.mkdir()
    monkeypatch.chdir(home)
    async with open_child_pool(1) as pool:
        changed = await result(pool, call("remove_working_directory"))
        monkeypatch.chdir(tmp_path)
        assert (await result(pool, call("surroundings")))[2] == str(tmp_path)
        assert await result(pool, call("process_id")) != changed


async def test_alarm_timer_that_a_job_set_is_cancelled_before_the_next_job() -> None:
    async with open_child_pool(1) as pool:
        await result(pool, call("set_alarm", 100))
        assert await result(pool, call("set_alarm", 0)) == 0


async def test_info_lines_of_tasks_reach_the_log_with_their_job(
    capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(task_logging, "_level", logging.INFO)
    async with open_child_pool(1) as pool:
        await result(pool, call("log_order", 7))
    assert "INFO shop: order 7 is paid [job J1 t]" in capfd.readouterr().err


async def test_exception_of_a_task_is_returned_as_a_failure_with_its_types_and_traceback() -> None:
    async with open_child_pool(2) as pool:
        failed = await failure(pool, call("fail", "gone"))
        assert failed.error_types[:3] == ("ConnectionResetError", "ConnectionError", "OSError")
        assert failed.message == "gone"
        assert re.match(r"Traceback .*\n  File \".*sync_functions.py\", line \d+, in fail\n", failed.trace)
        assert (await failure(pool, call("leave"))).kind == "SystemExit"
        assert await result(pool, call("add", 1, 1)) == 2


async def test_results_that_cannot_be_stored_are_failures() -> None:
    async with open_child_pool(2) as pool:
        failed = await failure(pool, call("give_back_an_object"))
        assert failed.kind == "quorker.errors.ResultNotStored"
        assert failed.message.startswith(
            "the job did its work, but its result (object) cannot be stored: result: object is not encodable; pass"
        )
        failed = await failure(pool, call("whoami", result_bytes_max=3))
        assert "the result is" in failed.message


async def test_job_fails_if_its_function_or_module_does_not_exist() -> None:
    async with open_child_pool(2) as pool:
        assert "finds no 'nothing'" in (await failure(pool, call("nothing"))).message
        lost = call("add")._replace(module_name="no_such_module", module_file="")
        assert (await failure(pool, lost)).kind == "ModuleNotFoundError"


async def test_death_of_the_process_is_a_failure_with_its_cause() -> None:
    async with open_child_pool(2) as pool:
        failed = await failure(pool, call("crash"))
        assert failed.kind == "WorkerProcessDied"
        assert "was killed by SIGSEGV before" in failed.message
        killed = await failure(pool, call("kill_itself"))
        assert "was killed by SIGKILL (probably by the kernel, because memory ran out" in killed.message
        assert "ended with exit code 7" in (await failure(pool, call("exit_at_once", 7))).message
        assert await result(pool, call("add", 1, 1)) == 2
        assert pool.ended == {"died": 3}


async def test_subprocesses_of_a_task_are_killed_when_its_worker_process_dies(alive: Alive) -> None:
    async with open_child_pool(2) as pool, trio.open_nursery() as nursery:
        nursery.start_soon(alive.wait_started)
        assert (
            "ended with exit code 7"
            in (await failure(pool, call("die_before_a_program", alive.path))).message
        )
    await alive.wait_gone()


async def test_prints_go_to_stderr_and_stdin_is_empty(capfd) -> None:
    async with open_child_pool(2) as pool:
        assert await result(pool, call("print_and_read")) == ""
    out, err = capfd.readouterr()
    assert out == ""
    assert err == "x" * 200_000 + "\n\\udc80\nstraight to the descriptor\n"


async def test_stdout_that_a_module_takes_at_its_import_is_the_real_one(capfd, tmp_path, monkeypatch):
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    modules = {
        "logs": "log = logging.Logger('own'); log.addHandler(logging.StreamHandler(sys.stdout))\n"
        "def say(): log.error('logged'); print('printed')",
        "rewraps": "sys.stdout = io.TextIOWrapper(sys.stdout.buffer, 'utf-8')\n"
        "def say(): print('rewrapped', flush=True)",
    }
    async with open_child_pool(1) as pool:
        for name, code in modules.items():
            (file := tmp_path / f"{name}.py").write_text(f"import io, logging, sys\n{code}")
            await result(pool, call("say")._replace(module_name=name, module_file=str(file)))
        assert capfd.readouterr() == ("logged\nrewrapped\n", "printed\n")


@pytest.mark.parametrize("function", ["hang", "hang_with_a_program"])
async def test_cancelling_a_job_kills_its_worker_process_and_the_subprocesses_of_the_task(
    alive: Alive, function: str
) -> None:
    async with open_child_pool(2) as pool:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(pool.run, call(function, alive.path), no_requests, notes.append)
            await alive.wait_started()
            nursery.cancel_scope.cancel()
        await alive.wait_gone()
        assert await result(pool, call("add", 1, 1)) == 2


async def test_busy_worker_process_dies_with_its_node(alive: Alive) -> None:
    """The node is a separate process, killed with SIGKILL."""
    node = (
        "import trio\n"
        "from quorker.worker.child_protocol import ChildCall\n"
        "from quorker.worker.pool import open_child_pool\n"
        f"call = ChildCall(*{tuple(call('hang_with_a_program', alive.path))!r})\n"
        "async def main():\n"
        "    async with open_child_pool(1) as pool:\n"
        "        await pool.run(call, None, None)\n"
        "trio.run(main)\n"
    )
    process = await trio.lowlevel.open_process([sys.executable, "-c", node])
    await alive.wait_started()
    process.kill()
    await process.wait()
    await alive.wait_gone()


async def test_pool_never_exceeds_processes_max() -> None:
    pids: list[int] = []

    async with open_child_pool(2) as pool:

        async def one() -> None:
            pids.append((await result(pool, call("whoami")))[5])

        async with trio.open_nursery() as nursery:
            for _ in range(8):
                nursery.start_soon(one)
    assert len(pids) == 8
    assert 1 <= len(set(pids)) <= 2


async def test_watchdog_that_wakes_while_the_pool_closes_is_ended():
    async with open_child_pool(1) as pool:
        watchdog = pool._watchdog
        await wait_all_tasks_blocked()
        watchdog._ends[1 << 30] = math.inf  # no process group has such a number
        watchdog._has_work.set()
    assert watchdog._process is None


async def test_closing_the_pool_leaves_no_process() -> None:
    async with open_child_pool(2) as pool:
        pid = (await result(pool, call("whoami")))[5]
    with pytest.raises(ProcessLookupError):
        os.kill(pid, 0)


async def test_process_that_starts_while_the_pool_closes_is_ended(monkeypatch: pytest.MonkeyPatch) -> None:
    """The first process takes a second to exit, and the second one starts meanwhile."""
    started: list[trio.Process] = []
    open_process = trio.lowlevel.open_process

    async def record(*args: Any, **options: Any) -> trio.Process:
        started.append(await open_process(*args, **options))
        return started[-1]

    monkeypatch.setattr(trio.lowlevel, "open_process", record)
    async with open_child_pool(2) as pool, trio.open_nursery() as nursery:
        await result(pool, call("exit_slowly"))
        for _ in range(2):
            nursery.start_soon(result, pool, call("whoami"))
    assert len(started) == 2
    assert all(process.returncode is not None for process in started)


async def test_burst_of_short_jobs_reuses_a_few_worker_processes() -> None:
    pids: set[int] = set()

    async with open_child_pool(50) as pool:

        async def one() -> None:
            pids.add((await result(pool, call("whoami")))[5])

        async with trio.open_nursery() as nursery:
            for _ in range(50):
                nursery.start_soon(one)
    assert len(pids) < 10


async def test_pool_still_works_after_a_wait_for_a_free_process_is_cancelled(alive: Alive) -> None:
    async with open_child_pool(1) as pool:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(pool.run, call("hang", alive.path), no_requests, notes.append)
            await alive.wait_started()
            with trio.move_on_after(0) as scope:
                await pool.run(call("add", 1, 1), no_requests, notes.append)
            assert scope.cancelled_caught
            nursery.start_soon(result, pool, call("add", 1, 1))
            await wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
        assert await result(pool, call("add", 1, 1)) == 2


async def test_processes_that_cannot_start_fail_the_job(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "python").symlink_to("/bin/false")
    async with open_child_pool(1) as pool:
        with monkeypatch.context() as patched:
            patched.setattr(sys, "executable", "/no/such/python")
            assert "no worker process can be started" in (await failure(pool, call("add", 1, 1))).message
            patched.setattr(sys, "executable", str(tmp_path / "python"))
            failed = await failure(pool, call("add", 1, 1))
            assert failed.message.endswith("it ended with exit code 1 while it started")
        assert await result(pool, call("add", 1, 1)) == 2


async def test_time_in_filters_does_not_count_as_a_wait_for_a_process() -> None:
    job = SimpleNamespace(arrived=-math.inf)
    async with open_child_pool(1) as pool:
        outcome = await pool.run(call("add", 1, 1)._replace(timeout=60), no_requests, notes.append, None, job)
    assert isinstance(outcome, Done)


async def test_worker_process_may_print_to_stdout_during_startup(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "sitecustomize.py").write_text("print('hello', flush=True)")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    async with open_child_pool(1) as pool:
        assert await result(pool, call("add", 1, 1)) == 2


async def test_non_text_entries_of_sys_path_are_skipped(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(sys, "path", [*sys.path, tmp_path])
    async with open_child_pool(1) as pool:
        assert await result(pool, call("add", 1, 1)) == 2


SCRIPT = """
import multiprocessing
with open(__file__ + ".loads", "a") as loads:
    loads.write(__name__)
def name():
    return __name__
"""


@pytest.mark.parametrize("is_imported_before", [False, True])
async def test_script_that_uses_multiprocessing_is_loaded_once(
    tmp_path: Path, *, is_imported_before: bool
) -> None:
    """`multiprocessing` gives the name of the script to another module when it is first
    imported."""
    script = tmp_path / "script.py"
    script.write_text(SCRIPT)
    name = call("name")._replace(module_name=MAIN_IN_CHILD, module_file=str(script))
    async with open_child_pool(1) as pool:
        if is_imported_before:
            assert await result(pool, call("add", 1, 1)) == 2  # the task's module imports multiprocessing
        assert [await result(pool, name) for _ in range(3)] == [MAIN_IN_CHILD] * 3
    assert (tmp_path / "script.py.loads").read_text() == MAIN_IN_CHILD


async def test_forked_processes_end_with_their_worker_process(alive: Alive) -> None:
    """Forked processes inherited the pipe to the node and kept it open. The node never noticed that
    the worker process had died, and the job ran forever."""
    async with open_child_pool(1) as pool:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(alive.wait_started)
            with trio.fail_after(60):
                failed = await failure(pool, call("die_before_a_fork", alive.path))
            assert failed.kind == "WorkerProcessDied"
        await alive.wait_gone()


async def test_forked_process_cannot_reach_the_store() -> None:
    async with open_child_pool(1) as pool:
        with trio.fail_after(60):
            enqueued, asked = await result(pool, call("ask_from_a_fork"))
            assert "is not connected" in enqueued
            assert asked.startswith("a process that a task has forked cannot reach the store")
            assert await result(pool, call("return_from_a_fork")) == 0


async def test_worker_process_ignores_sigterm() -> None:
    """systemd sends SIGTERM to all processes of a service. If worker processes died of it, each
    running job would lose an attempt."""
    async with open_child_pool(1) as pool:
        assert await result(pool, call("outlive_sigterm")) == [-signal.SIGTERM] * 21


async def test_thread_that_outlives_its_job_does_not_take_messages_meant_for_the_next_job(
    tmp_path: Path,
) -> None:
    """A thread that outlived its task waited for an answer of the store, and took the message with
    the next job instead. Answers on the pipe are numbered."""
    os.mkfifo(tmp_path / "when")

    async with open_child_pool(1) as pool:
        assert await result(pool, call("leave_a_thread", str(tmp_path / "when"))) is None
        await trio.to_thread.run_sync(os.open, tmp_path / "when", os.O_RDONLY)
        for _ in range(3):
            assert await result(pool, call("add", 1, 1), echo) == 2
        assert await result(pool, call("hear_left_thread"), echo) == ["the job", "the thread"]


async def test_job_finishes_even_if_a_thread_that_it_started_still_waits_for_a_reply() -> None:
    asked = trio.Event()

    async def answer(ask: Any) -> Any:
        if ask[2]["word"] == "never":
            asked.set()
            await trio.sleep_forever()
        await asked.wait()
        return await echo(ask)

    async with open_child_pool(1) as pool:
        with trio.fail_after(60):
            assert await result(pool, call("return_before_a_thread"), answer) == "once the other is asked"
            assert await result(pool, call("add", 1, 1)) == 2


async def lose(pool: ChildPool, alive: Alive) -> None:
    with pytest.raises(LeaseOver):
        await pool.run(call("hold_interpreter", alive.path, 600), no_requests, notes.append)


async def test_task_stuck_in_c_code_is_killed_when_its_lease_ends(alive: Alive) -> None:
    lease_seconds = math.inf
    async with open_child_pool(1, lambda: lease_seconds) as pool, trio.open_nursery() as nursery:
        nursery.start_soon(lose, pool, alive)
        await alive.wait_started()
        lease_seconds = 0.0
        await alive.wait_gone()
        lease_seconds = math.inf
        assert await result(pool, call("add", 1, 1)) == 2


async def test_busy_worker_process_ends_itself_when_its_pipe_closes(alive: Alive, nursery) -> None:
    """Its worker and the watchdog may have been killed together."""
    child = await Child.start(nursery)
    try:
        await child.send_order(pack_frame("load", ("sync_functions", str(FUNCTIONS)), None), ChildOrder())
        await child.next_outcome(no_requests, notes.append)
        await child.send_order(pack_frame("run", call("hang", alive.path), [], 0.0), ChildOrder())
        await alive.wait_started()
        await child._to_child.aclose()
        await alive.wait_gone()
    finally:
        await child.kill()


async def test_import_of_a_task_is_killed_when_its_lease_ends(tmp_path: Path) -> None:
    (module := tmp_path / "hanging_import.py").write_text("import time; time.sleep(600)")
    hanging = call("work")._replace(module_name=module.stem, module_file=str(module))
    async with open_child_pool(1, lambda: 0.0) as pool:
        with trio.fail_after(15), pytest.raises(LeaseOver):
            await pool.run(hanging, no_requests, notes.append)


async def test_task_in_a_worker_process_keeps_running_while_its_lease_is_renewed(alive: Alive) -> None:
    """Each renewal lasts half as long as the function."""
    async with open_child_pool(1, lambda: 1.5) as pool, trio.open_nursery() as nursery:
        nursery.start_soon(alive.wait_started)
        assert await result(pool, call("hold_interpreter", alive.path, 3)) == "done"


async def test_timeout_is_not_reported_as_lack_of_memory(alive: Alive) -> None:
    async with open_child_pool(1) as pool, trio.open_nursery() as nursery:
        nursery.start_soon(alive.wait_started)
        late = call("hold_interpreter", alive.path, 600)._replace(timeout=2.0)
        assert (await failure(pool, late))[:2] == (
            ("JobTimeout", "TimeoutError"),
            "t was stopped after 2.0 s, its timeout",
        )
        await alive.wait_gone()


async def test_job_waits_while_its_module_is_being_edited(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(importing, "_BEGAN", 0.0)
    (tmp_path / "edited.py").write_text("def broken(:")
    wanted = call("add")._replace(module_name="edited", module_file=str(tmp_path / "edited.py"))
    async with open_child_pool(1) as pool:
        with pytest.raises(CodeChanged, match="SyntaxError"):
            await pool.run(wanted, no_requests, notes.append)
        tried_often = JobGrant("J1", 77, "mail", "t", b"", 3, 0, 0, 3 + importing.IMPORT_TRIES_MAX)
        assert (await failure(pool, wanted._replace(grant=grant_to_wire(tried_often)))).kind == "SyntaxError"
        monkeypatch.setattr(importing, "_BEGAN", math.inf)
        assert (await failure(pool, wanted)).kind == "SyntaxError", "it was like that when the node began"


async def test_import_time_does_not_count_for_the_timeout(tmp_path: Path) -> None:
    """The import counted for the task's timeout. The task was killed while it imported, and each
    retry imported it from the start again."""
    module = tmp_path / "heavy.py"
    module.write_text("import time; time.sleep(2.5)\ndef instant(): return 1\n")
    instant = call("instant")._replace(module_name="heavy", module_file=str(module), timeout=2.0)
    async with open_child_pool(1) as pool:
        assert await result(pool, instant) == 1


async def test_killed_watchdog_is_replaced(alive: Alive) -> None:
    lease_seconds = math.inf
    async with open_child_pool(1, lambda: lease_seconds) as pool, trio.open_nursery() as nursery:
        nursery.start_soon(lose, pool, alive)
        await alive.wait_started()
        command = ["pgrep", "-P", str(os.getpid()), "-f", "watchdog_process"]
        found = await trio.run_process(command, capture_stdout=True)
        os.kill(int(found.stdout), signal.SIGKILL)
        lease_seconds = 0.0
        await alive.wait_gone()


def start_without_a_node() -> subprocess.CompletedProcess[bytes]:
    """A worker process whose node exits while it starts."""
    read_end, write_end = os.pipe()
    os.close(read_end)
    try:
        return subprocess.run(
            [
                sys.executable,
                "-c",
                f"from quorker.worker.child import main; main(0, 'text', *[{write_end}] * 2)",
            ],
            stdin=subprocess.PIPE,
            pass_fds=[write_end],
            stderr=subprocess.PIPE,
            start_new_session=True,
            timeout=60,
            check=False,
        )
    finally:
        os.close(write_end)


async def test_worker_process_exits_without_a_traceback_if_its_node_is_gone() -> None:
    ended = start_without_a_node()
    assert ended.stderr == b""
    assert ended.returncode != 0


async def test_modules_of_the_app_may_have_the_names_of_standard_modules(monkeypatch, tmp_path):
    for name in ("json", "queue", "types"):
        (tmp_path / f"{name}.py").write_text("raise AssertionError('this is no module of Python')")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.chdir(tmp_path)
    async with open_child_pool(1) as pool:
        assert await result(pool, call("add", 1, 1)) == 2
