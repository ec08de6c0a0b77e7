"""Which event loop runs an `async def` task or hook that has no `runs_in`."""

import importlib
import sys
import textwrap

import pytest
import trio

from quorker import App, InvalidInput
from quorker_core.errors import ConfigurationError

TASK = """
import sniffio
from shop import app

@app.task
async def which():
    return sniffio.current_async_library()
"""
TYPE_ONLY = "from typing import TYPE_CHECKING\nif TYPE_CHECKING:\n    import trio"
OPTIONAL = "try:\n    import trio\nexcept (ImportError, OSError):\n    trio = None"
SUPPRESSED = "import contextlib\nwith contextlib.suppress(ModuleNotFoundError):\n    import trio"


@pytest.fixture
def project(tmp_path, monkeypatch):
    """Write the files of a package `shop`, and import its module `tasks`."""
    libraries = tmp_path / "site-packages"
    libraries.mkdir()
    monkeypatch.syspath_prepend(libraries)
    monkeypatch.syspath_prepend(tmp_path)

    def load(files, options=""):
        for name, text in {
            "shop/__init__.py": f"import quorker\napp = quorker.App('shop', {options})",
            **files,
        }.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(textwrap.dedent(text))
        importlib.invalidate_caches()
        return importlib.import_module("shop.tasks")

    yield load
    for name, module in list(sys.modules.items()):
        if str(tmp_path) in repr(vars(module).get("__file__") or vars(module).get("__path__")):
            del sys.modules[name]


def library(name, requires):
    metadata = f"Metadata-Version: 2.1\nName: {name}\nVersion: 1\nRequires-Dist: {requires}\n"
    return {f"site-packages/{name}.py": "import trio", f"site-packages/{name}-1.dist-info/METADATA": metadata}


@pytest.mark.parametrize(
    ("imports", "files", "expected"),
    [
        ("", {}, "asyncio"),
        ("import asyncio", {}, "asyncio"),
        ("import anyio, httpx2, fastapi, quorker.testing", {}, "asyncio"),
        ("'''import trio'''", {}, "asyncio"),
        ("import trio", {}, "trio"),
        ("import asyncio, trio as t", {}, "trio"),
        ("from trio.lowlevel import checkpoint", {}, "trio"),
        ("def later():\n    import trio", {}, "trio"),
        ("import importlib\nt = importlib.import_module('trio')", {}, "trio"),
        ("import types\nclass Own(types.ModuleType): ...\nt = Own('trio')", {}, "trio"),
        ("from .waiting import SECONDS", {"shop/waiting.py": "import trio\nSECONDS = 1"}, "trio"),
        ("from . import a", {"shop/a.py": "import b, shop.tasks", "b.py": "from trio import sleep"}, "trio"),
        ("def later():\n    from .net.deep import a", {"shop/net/deep/a.py": "import trio\n1 / 0"}, "trio"),
        ("def later():\n    import missing.a, broken\n    from ... import b", {"broken.py": "("}, "asyncio"),
        ("", {"shop/unused.py": "import trio"}, "asyncio"),
        (TYPE_ONLY, {}, "asyncio"),
        ("import typing\nif not typing.TYPE_CHECKING:\n    import trio", {}, "trio"),
        ("import compat", {"compat.py": TYPE_ONLY}, "asyncio"),
        ("import compat", {"compat.py": OPTIONAL}, "asyncio"),
        ("import compat", {"compat.py": SUPPRESSED}, "asyncio"),
        ("import compat, trio", {"compat.py": OPTIONAL}, "trio"),
        ("import compat", {"compat.py": "try:\n    import trio\nexcept ImportError:\n    raise"}, "trio"),
        ("import asyncio\nfrom compat import trio", {"compat.py": OPTIONAL}, "asyncio"),
        ("import asyncio\n" + OPTIONAL, {}, "asyncio"),
        (OPTIONAL, {}, "trio"),
        ("import asyncio, vendored", {"vendored.py": "def backend():\n    import trio"}, "asyncio"),
        ("import waiting", {"waiting.py": "def wait():\n    import trio"}, "trio"),
        ("import asyncio, shop.waiting", {"shop/waiting.py": "def wait():\n    import trio"}, "trio"),
        ("import only_trio", library("only_trio", "trio>=0.11"), "trio"),
        ("import both_loops", library("both_loops", "trio; extra == 'trio'"), "asyncio"),
    ],
)
def test_imports_of_a_tasks_module_decide_between_trio_and_asyncio(project, imports, files, expected):
    tasks = project({"shop/tasks.py": TASK + imports, **files})
    assert tasks.which.runs_in == tasks.which.using(priority=1).runs_in == expected
    with tasks.app.testing():
        assert tasks.which.enqueue().result() == expected


def test_task_that_calls_an_optional_trio_runs_on_trio(project):
    source = f"import asyncio\n{OPTIONAL}\n@app.task\nasync def nap():\n    await trio.sleep(0)"
    assert project({"shop/tasks.py": TASK + source}).nap.runs_in == "trio"


def test_worker_logs_which_event_loop_runs_each_task_and_why(project, tmp_path, caplog):
    tasks = project(
        {
            "shop/tasks.py": TASK
            + "import shop.waiting\napp.task(name='fixed', runs_in='asyncio')(which.function)",
            "shop/waiting.py": "import trio",
        }
    )
    caplog.set_level("INFO", "quorker.worker")
    with tasks.app.node(tmp_path / "data", profile="fast"):
        assert tasks.which.enqueue().result(30) == "trio"
    assert "trio runs which, because the module shop.waiting imports trio" in caplog.messages
    assert "asyncio runs fixed, because the option runs_in says so" in caplog.messages


def test_choice_of_event_loop_does_not_depend_on_what_else_a_process_imports(project):
    tasks = project({"shop/tasks.py": "import shop\n" + TASK, "shop/tool.py": "import trio"})
    importlib.import_module("shop.tool")
    assert tasks.which.runs_in == "asyncio"


@pytest.mark.parametrize(
    "use",
    [
        "app.task(wait)",
        "app.on_worker_start(wait)",
        "app.add_filter(type('Waits', (quorker.Filter,), {'performing': wait})())",
    ],
)
def test_task_that_imports_neither_trio_nor_asyncio_uses_the_loop_of_the_program(project, use):
    tasks = project(
        {
            "shop/tasks.py": TASK,
            "shop/old.py": f"import quorker, trio\nfrom shop import app\nasync def wait(*_): ...\n{use}",
            "shop/new.py": "import asyncio\nfrom shop import app\n@app.task\nasync def new(): ...",
        }
    )
    importlib.import_module("shop.old")
    assert tasks.which.runs_in == "trio"
    assert importlib.import_module("shop.new").new.runs_in == "asyncio"


def test_trio_program_can_hand_trio_objects_to_its_tasks(project, tmp_path):
    source = "\nshared = {}\n@app.task\nasync def report():\n    await shared['channel'].send('done')"
    tasks = project({"shop/tasks.py": TASK + source})

    async def main():
        tasks.shared["channel"], received = trio.open_memory_channel(0)
        async with tasks.app.node(tmp_path / "data", profile="fast"):
            await tasks.report.aenqueue()
            return await received.receive()

    assert trio.run(main) == "done"
    with tasks.app.node(tmp_path / "other", profile="fast"):
        assert tasks.which.enqueue().result(30) == "asyncio"


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("async def work(): ...", "asyncio"),
        ("from trio import sleep\nasync def work(): ...", "trio"),
        ("async def work():\n    import trio", "trio"),
    ],
)
def test_loop_is_chosen_for_a_task_without_a_source_file(app, source, expected):
    namespace = {"__name__": "__main__"}
    exec(source, namespace)  # noqa: S102
    assert app.task(namespace["work"]).runs_in == expected


@pytest.mark.parametrize(
    ("default", "expected"),
    [("asyncio", ["asyncio", "process"]), ("trio", ["trio", "process"]), ("thread", ["trio", "thread"])],
)
def test_app_can_set_the_default_loop(default, expected):
    async def waits(): ...
    def computes(): ...

    app = App("shop", runs_in=default)
    assert [app.task(waits).runs_in, app.task(computes).runs_in] == expected
    assert app.task(runs_in="trio")(waits).runs_in == "trio"
    assert app.task(runs_in="process")(computes).runs_in == "process"


def test_invalid_runs_in_option_is_refused(app):
    async def opens(): ...

    with pytest.raises(InvalidInput, match=r"App\(runs_in\) is 'gevent': write \"asyncio\""):
        App("shop", runs_in="gevent")
    with pytest.raises(ConfigurationError, match="cannot run in 'thread'"):
        app.on_worker_start(runs_in="thread")(opens)
    with pytest.raises(ConfigurationError, match="cannot run in 'asyncio'"):
        app.on_worker_stop(runs_in="asyncio")(print)


@pytest.mark.parametrize(
    ("imports", "body", "expected"),
    [
        ("import asyncio", "return asyncio.run(asyncio.sleep(0, 7))", "trio"),
        ("from django.utils.asyncio import async_unsafe", "return async_unsafe(lambda: 7)()", "trio"),
        ("import asyncio, django", "return await asyncio.sleep(0, 7)", "asyncio"),
        ("import asyncio, django", "return asyncio.get_running_loop() and 7", "asyncio"),
    ],
)
def test_sync_code_in_an_async_task_keeps_working(project, imports, body, expected):
    tasks = project({"shop/tasks.py": f"{TASK}{imports}\n@app.task\nasync def seven():\n    {body}"})
    assert tasks.seven.runs_in == expected
    with tasks.app.testing():
        assert tasks.seven.enqueue().result() == 7


NESTED = """
import asyncio
from asgiref.sync import async_to_sync
from shop import app

async def nothing(): return 7
def wrapper(): return asyncio.run(asyncio.sleep(0, 7))
def indirect(): return wrapper()
async def async_helper(): return indirect()

def own_loop():
    loop = asyncio.new_event_loop()
    result = loop.run_until_complete(nothing())
    loop.close()
    return result

def imports_late():
    from asyncio import run
    return run(nothing())

def knows_of_loops():
    if asyncio.get_running_loop():
        return 7
    return asyncio.run(nothing())

def recursive(depth): return recursive(depth - 1) if depth else 7

class Client:
    def fetch(self): return wrapper()
    def run(self): return 7

client, clients, is_legacy = Client(), [asyncio], False

@app.task
async def seven():
    await nothing()
"""


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("return asyncio.run(nothing())", "trio"),
        ("return indirect()", "trio"),
        ("return await async_helper()", "trio"),
        ("return own_loop()", "trio"),
        ("return imports_late()", "trio"),
        ("return client.fetch()", "trio"),
        ("return async_to_sync(nothing)()", "trio"),
        ("return 0 if is_legacy else wrapper()", "trio"),
        ("return await asyncio.to_thread(wrapper)", "asyncio"),
        ("return await asyncio.to_thread(lambda: asyncio.run(nothing()))", "asyncio"),
        ("return wrapper() if is_legacy else await clients[0].sleep(0, 7)", "asyncio"),
        ("return knows_of_loops()", "asyncio"),
        ("return client.run()", "asyncio"),
        ("return recursive(3)", "asyncio"),
    ],
)
def test_task_that_awaits_may_start_an_event_loop_of_its_own(project, body, expected):
    tasks = project({"shop/tasks.py": f"{NESTED}    {body}"})
    assert tasks.seven.runs_in == expected
    with tasks.app.testing():
        assert tasks.seven.enqueue().result() == 7
