"""`quorker dev` reloads edited code."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import AsyncGenerator
from contextlib import aclosing, asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
import trio

from quorker import NO_RETRY, App
from quorker.cli import main
from quorker.members.dev_server import source_changes
from quorker_core.errors import EXIT_OK, EXIT_USAGE
from quorker_jepsen_like.commands import COMMAND
from quorker_jepsen_like.waiting import wait_until

PATIENCE = 240
TASKS = """
from quorker import App

app = App("edited")


@app.task
async def say() -> str:
    print("said", flush=True)
    return "{said}"


@app.task
def say_elsewhere() -> str:
    return "{said}"
"""


class Dev:
    """The running command and its output."""

    def __init__(self, process: trio.Process) -> None:
        self.process = process
        self.lines: list[str] = []

    async def read(self) -> None:
        assert self.process.stdout is not None
        rest = b""
        async for data in self.process.stdout:
            *lines, rest = (rest + data).split(b"\n")
            self.lines += [line.decode() for line in lines]

    async def wait_line(self, pattern: str, times: int = 1) -> None:
        def is_there() -> bool:
            return sum(bool(re.search(pattern, line)) for line in self.lines) >= times

        await wait_until(is_there, f"{times} lines like {pattern!r}", PATIENCE)

    @property
    def addresses(self) -> list[str]:
        return sorted(
            {found[1] for line in self.lines if (found := re.search(r"n\d \| .* (127\.\S+:\d+),", line))}
        )


@asynccontextmanager
async def developing(directory: Path, *options: str, stdin: int = subprocess.DEVNULL) -> AsyncGenerator[Dev]:
    """Runs `quorker dev` and ends it with Ctrl-C, which must leave no process."""
    command = [*COMMAND, "dev", "edited_tasks:app", "--port", "0", *options]
    process = await trio.lowlevel.open_process(
        command, cwd=directory, stdin=stdin, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
    )
    dev = Dev(process)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(dev.read)
        try:
            yield dev
            process.send_signal(signal.SIGINT)
            assert await process.wait() == EXIT_OK
        finally:
            process.kill()
    assert dev.lines[-1] == "dev: all members have stopped"


def write(directory: Path, text: str) -> None:
    """Write a temporary file and rename it, like editors."""
    (directory / "new").write_text(text)
    os.replace(directory / "new", directory / "edited_tasks.py")


async def wait_said(app: App, wanted: str) -> None:
    """Wait until async and sync tasks run the new code. No call may fail until then."""
    for task in app.tasks.values():
        while (
            await (await task.aenqueue()).aresult(timeout=PATIENCE) != wanted
        ):  # each iteration calls the cluster
            pass


def client() -> App:
    app = App("edited")

    @app.task
    async def say() -> str:
        raise NotImplementedError("a client only names it")

    @app.task
    async def say_elsewhere() -> str:
        raise NotImplementedError("a client only names it")

    return app


@pytest.mark.slow
@pytest.mark.trio
@pytest.mark.timeout(2 * PATIENCE)
async def test_members_restart_one_by_one_with_new_code(tmp_path: Path) -> None:
    write(tmp_path, TASKS.format(said="one"))
    app = client()
    async with developing(tmp_path, "--nodes", "3") as dev:
        await dev.wait_line("dev: 3 members serve edited_tasks:app with data in .quorker/dev-3")
        assert len(dev.addresses) == 3
        async with app.connect(*dev.addresses, timeout=PATIENCE):
            await wait_said(app, "one")
            write(tmp_path, TASKS.format(said="two"))
            await wait_said(app, "two")
            for node in (1, 2, 3):
                await dev.wait_line(f"n{node} . node {node} is up", times=2)


@pytest.mark.slow
@pytest.mark.trio
@pytest.mark.timeout(2 * PATIENCE)
async def test_members_keep_running_when_new_code_cannot_be_imported(tmp_path: Path) -> None:
    write(tmp_path, "import nothing_of_this_name")
    app = client()
    async with developing(tmp_path, "--fresh") as dev:
        await dev.wait_line("ModuleNotFoundError|needs 'nothing_of_this_name', not installed")
        write(tmp_path, TASKS.format(said="one"))
        await dev.wait_line("dev: 1 member serves")
        async with app.connect(*dev.addresses, timeout=PATIENCE):
            first = await app.tasks["say"].aenqueue()
            assert await first.aresult(timeout=PATIENCE) == "one"
            await dev.wait_line(r"n1 \| said")
            write(tmp_path, "def broken(:")
            await dev.wait_line(r"dev \| SyntaxError")
            await dev.wait_line(
                "dev: edited_tasks:app cannot be imported; waiting for the next change", times=2
            )
            assert await (await app.tasks["say"].aenqueue()).aresult(timeout=PATIENCE) == "one"
            plain = await app.tasks["say_elsewhere"].using(retry=NO_RETRY).aenqueue()
            await dev.wait_line("its module cannot be imported while its code changes: SyntaxError")
            write(tmp_path, TASKS.format(said="two"))
            assert await plain.aresult(timeout=PATIENCE) == "two", "it has lost no attempt"
            await wait_said(app, "two")
            assert await first.astate() == "Succeeded", "the store is the same"
    assert not (tmp_path / ".quorker").exists()


@pytest.mark.trio
async def test_only_changes_of_python_files_are_noticed(tmp_path: Path) -> None:
    (tmp_path / "below").mkdir()
    (tmp_path / ".venv").mkdir()
    changed: set[str] = set()
    with trio.fail_after(PATIENCE):
        async with trio.open_nursery() as nursery:

            async def write_until_noticed() -> None:
                number = 0
                while not changed:  # the watch may not have begun yet
                    number += 1
                    for name in ("notes.txt", ".venv/library.py", "below/module.py"):
                        (tmp_path / name).write_text(str(number))
                    await trio.sleep(0.1)

            nursery.start_soon(write_until_noticed)
            async with aclosing(source_changes(tmp_path)) as changes:
                changed |= await anext(changes)
    assert changed == {"below/module.py"}


WATCHES_AS_ORDINARY_USER = """
import os, pathlib, trio, watchfiles
from quorker.members.dev_server import source_changes

async def main():
    await anext(watchfiles.awatch(".", rust_timeout=1, yield_on_timeout=True))  # for its late imports
    os.mkdir("database", 0)
    if os.geteuid() == 0:
        os.setuid(65534)
    wanted = {f"package{number}/module.py" for number in range(20)}
    changes = source_changes(pathlib.Path.cwd())

    async def write():
        while True:
            for name in wanted:
                pathlib.Path(name).write_text("")
            await trio.sleep(0.1)

    for name in wanted:
        os.mkdir(os.path.dirname(name))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(write)
        while wanted:
            wanted -= await anext(changes)
        nursery.cancel_scope.cancel()
    await changes.aclose()

trio.run(main)
"""


@pytest.mark.slow
def test_unreadable_directory_hides_no_change_in_other_directories() -> None:
    with TemporaryDirectory() as project:  # Other users cannot reach `tmp_path`.
        Path(project).chmod(0o777)
        subprocess.run([sys.executable, "-c", WATCHES_AS_ORDINARY_USER], cwd=project, check=True, timeout=60)


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (("edited_tasks:app", "--nodes", "0"), "--nodes is 0: give 1 to 9"),
        (("edited_tasks:app", "--port", "70000"), "--port is 70000: give 0 to 65526"),
        (("edited:app",), "no module 'edited' here"),
        (("edited_tasks.inner:app",), "no module 'edited_tasks.inner' here"),
        (("shop.tusks:app",), "no module 'shop.tusks' here"),
        (("shop.tasks.inner:app",), "no module 'shop.tasks.inner' here"),
        (("shop.tasks",), "'shop.tasks' is not MODULE:ATTRIBUTE"),
        ((".shop:app",), "'.shop' is not the full name of a module"),
        (("shop.tasks:app", "--port", "-1"), "--port is -1: give 0"),
        (("xml.dom:app", "--port", "-1"), "--port is -1: give 0"),
    ],
)
def test_wrong_dev_options_are_refused(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    arguments: tuple[str, ...],
    said: str,
) -> None:
    """The app's module is only located, not imported, so that a mistake in it can be fixed while
    the command waits."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [each for each in sys.path if each])
    monkeypatch.delitem(sys.modules, "shop", raising=False)  # the package of another test
    write(tmp_path, "def broken(:")
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop" / "tasks.py").write_text("def broken(:")
    assert main(["dev", *arguments]) == EXIT_USAGE
    assert said in capsys.readouterr().err


DEBUGGED = """
from quorker import NO_RETRY, App

app = App("edited")


@app.task(retry=NO_RETRY)
def say_elsewhere():
    word = "sync"
    breakpoint()
    return word


@app.task(retry=NO_RETRY)
async def say():
    word = "async"
    breakpoint()
    return word
"""


async def wait_for_prompt(screen, function):
    shown = b""
    with trio.fail_after(PATIENCE):
        while b"(Pdb) " not in shown.partition(f"{function}()".encode())[2]:
            shown += await screen.receive_some()


@pytest.mark.trio
@pytest.mark.slow
async def test_breakpoint_prompts_in_the_terminal(tmp_path: Path) -> None:
    write(tmp_path, DEBUGGED)
    keyboard, terminal = os.openpty()
    app = client()
    async with (
        trio.lowlevel.FdStream(keyboard) as screen,
        trio.lowlevel.FdStream(terminal),
        developing(tmp_path, "--fresh", stdin=terminal) as dev,
    ):
        await dev.wait_line("Ctrl-C stops$")
        async with app.connect(*dev.addresses):
            for name, expected in (("say", "ASYNC"), ("say_elsewhere", "SYNC")):
                job = await app.tasks[name].aenqueue()
                await wait_for_prompt(screen, name)
                await screen.send_all(b"!word = word.upper()\ncontinue\n")
                assert await job.aresult(timeout=PATIENCE) == expected
