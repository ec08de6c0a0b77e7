"""Worker processes that are forked from a process that has imported the app."""

from unittest.mock import AsyncMock, Mock

import pytest

from quorker.runtime.importing import ModuleLocation
from quorker.worker import fork_server
from quorker.worker.children import Child
from quorker.worker.pool import Preload, open_child_pool
from quorker_core.errors import InvalidInput
from tests.app.worker.test_app_loading import run_project
from tests.app.worker.test_children import FUNCTIONS, call, failure, no_requests, result

pytestmark = pytest.mark.slow

TASKS = """
import os, random, signal, time
from quorker import App, NO_RETRY

app = App("shop")
imported_in, hooks = os.getpid(), []
app.on_process_start(lambda: hooks.append(os.getpid()))

@app.task
def about():
    return {"pid": os.getpid(), "imported_in": imported_in, "hooks": hooks, "random": random.random()}

@app.task(timeout=0.05, retry=NO_RETRY)
def hang():
    time.sleep(600)

@app.task
def outlive_fork_server():
    os.kill(imported_in, signal.SIGKILL)
    while os.getppid() == imported_in:
        time.sleep(0.01)
    return about.enqueue().id
"""
MAIN = """
import json
from quorker import JobFailed
from tasks import *

def replace_process():
    try:
        hang.enqueue().result()
    except JobFailed as error:
        assert "JobTimeout" in str(error), error

with app.node("data", workers=1, preload=True):
    seen = [about.enqueue().result()]
    replace_process()
    seen.append(app.job(outlive_fork_server.enqueue().result()).result())
    replace_process()
    seen.append(about.enqueue().result())
assert not any(os.path.exists(f"/proc/{seen[-1][name]}") for name in ("pid", "imported_in"))
print(json.dumps(seen))
"""


def test_app_is_imported_once_for_each_fork_server(tmp_path):
    seen, log = run_project(tmp_path, {"tasks.py": TASKS, "main.py": MAIN})
    first, second, third = (each["imported_in"] for each in seen)
    assert first == second != third
    assert all(each["hooks"] == [each["pid"]] != [each["imported_in"]] for each in seen)
    assert len({each["pid"] for each in seen}) == len({each["random"] for each in seen}) == 3
    assert "without preloading" not in log


@pytest.mark.trio
async def test_forked_process_behaves_like_a_new_interpreter():
    preload = Preload([ModuleLocation("sync_functions", str(FUNCTIONS))], no_requests)
    async with open_child_pool(1, preload=preload) as pool:
        assert "was killed by SIGKILL" in (await failure(pool, call("kill_itself"))).message
        assert "cannot reach the store" in (await result(pool, call("ask_from_a_fork")))[1]
        assert set(await result(pool, call("outlive_sigterm"))) == {-15}


@pytest.mark.trio
async def test_module_that_cannot_be_preloaded_stops_no_other_task(caplog):
    async with open_child_pool(1, preload=Preload([ModuleLocation("no_such_module")], no_requests)) as pool:
        assert await result(pool, call("add", 1, 1)) == 2
    assert "could not import the app: ModuleNotFoundError" in caplog.text


def test_preload_must_be_a_bool(app):
    with pytest.raises(InvalidInput, match="preload"):
        app.node(preload="no")


def test_new_fork_leads_a_session_and_shares_no_status_pipe(monkeypatch):
    """Kills go to the process group. If the fork server has died, the worker sees the end of a
    process only when no other process has that status pipe."""
    system, pipes = Mock(), fork_server.Descriptors(10, 11, 12, status=13)
    monkeypatch.setattr(fork_server, "os", system)
    monkeypatch.setattr(fork_server, "socket", Mock(recv_fds=lambda *_: (b"f", pipes, 0, None)))
    assert fork_server._fork_once(Mock(), {77: 9}, lambda: 0) == pipes
    system.setsid.assert_called_once_with()
    system.close.assert_called_once_with(9)
    system.set_inheritable.assert_called_once_with(13, False)


@pytest.mark.trio
async def test_kill_ends_a_fork_that_has_no_process_group_yet(monkeypatch):
    """No signal reaches such a process. It exits when its pipe is closed."""
    monkeypatch.setattr("quorker.worker.children.kill_with_descendants", Mock())
    pipe = AsyncMock()
    process = Mock(wait=AsyncMock(side_effect=pipe.aclose.assert_awaited_once))
    await Child.kill(Mock(_to_child=pipe, _process=process))
    process.wait.assert_awaited_once()
