"""Runs the shell sessions of the docs and compares their output.

Job ids, instants and ports are this run's own, and so is the leader: an id stands for the same job
throughout, `...` for anything.
"""

import io
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path
from signal import SIGKILL, SIGTERM

import pytest

from quorker.cli import main
from quorker.members.loopback_addresses import free_addresses
from quorker_jepsen_like.commands import COMMAND_SCRIPT

pytestmark = pytest.mark.slow

DOCS = Path(__file__).resolve().parents[2] / "docs"
SESSIONS = (
    DOCS / "operate/find-jobs.md",
    DOCS / "operate/members.md",
    DOCS / "operate/backup.md",
    DOCS / "operate/security.md",
    DOCS / "start/tutorial.md",
    Path(__file__).with_name("command_session.md"),
)
BLOCK = re.compile(r"^```(python|toml|console)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
VARIABLE = re.compile(
    r"(?P<id>\b1757[0-9A-Z]{9}\b)|(?P<instant>\d{4}-\d\d-\d\d \d\d:\d\d:\d\d)|(?P<port>127\.0\.0\.1:(?:77\d\d|8000))"
    r"|(?P<leader>(?<=\nleader   )[123]|(?<=^kill -9 %)[123])"
    r"|(?P<number>(?<=created:)\d+)|(?P<index>(?<=#)\d+)|(?P<any>\.\.\.)"
)
PATTERNS = {
    "id": "[0-9A-Z]{13}",
    "instant": r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d",
    "port": r"127\.0\.0\.1:\d+",
    "leader": "[123]",
    "number": r"\d+",
    "index": r"\d+",
    "any": "(?s:.*)",
}
NEEDS_A_SHELL = re.compile("[|<>&\n]")
PORTS = ("127.0.0.1:7701", "127.0.0.1:7702", "127.0.0.1:7703", "127.0.0.1:8000")
LASTING = ("id", "port", "leader", "number")  # values that later commands refer to
WAITS = "waits to learn whether its cluster exists"
ABOUT_PEERS = " INFO quorker.transport.peers: "  # a member logs these lines at any moment of its start
PATIENCE_SECONDS = 240  # the tutorial installs packages


def commands(block: str) -> Iterator[tuple[str, str]]:
    """Return (command, output) pairs. A command of several lines is joined."""
    for part in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
        command, _, printed = part.partition("\n")
        while printed.startswith("> "):
            more, _, printed = printed[2:].partition("\n")
            command += "\n" + more
        yield command, printed


def numbers_in(command: str) -> list[int]:
    """The positions of `%1 %2` among the background jobs."""
    return [int(number) - 1 for number in re.findall(r"%(\d+)", command)]


class Session:
    """A shell in a directory: exported variables, background jobs, and values named in the
    guide."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.known: dict[str, str] = dict(zip(PORTS, free_addresses(len(PORTS)), strict=True))
        self.background: list[subprocess.Popen[str]] = []
        self.env = {name: value for name, value in os.environ.items() if not name.startswith("QUORKER_")}
        self.env["QUORKER_LISTEN"] = self.known[PORTS[0]]
        # Little of what the tutorial installs is imported. With PIP_NO_COMPILE=1, pip compiles.
        self.env["PIP_COMPILE"] = "0"
        self.env["UVICORN_PORT"] = self.known[PORTS[3]].partition(":")[2]
        self.env["PATH"] = f"{directory / 'bin'}:{os.environ['PATH']}"
        (directory / "bin").mkdir()
        python = f"{sys.executable} -W error"
        address = f"QUORKER_ADDRESS=${{QUORKER_ADDRESS-{self.known[PORTS[0]]}}}"
        for name, start in (
            ("quorker", f'env {address} {python} -c "{COMMAND_SCRIPT}"'),
            ("python", python),
            ("python3", python),
        ):
            program = directory / "bin" / name
            program.write_text(f'#!/bin/sh\nexec {start} "$@"\n')
            program.chmod(0o700)

    def run(self, command: str, printed: str) -> None:
        if command.startswith("export "):
            name, _, value = command.removeprefix("export ").partition("=")
            self.env[name] = self.in_this_run(value)
        elif command.startswith("cd "):
            self.directory /= command.removeprefix("cd ")
        elif command == ". .venv/bin/activate":
            self.env["PATH"] = f"{self.directory / '.venv/bin'}:{self.env['PATH']}"
        elif command.endswith(" &"):
            self.start(command.removesuffix(" &"), printed)
        elif command.startswith("kill "):
            for number in numbers_in(self.in_this_run(command)):
                self.background[number].send_signal(SIGKILL if "-9" in command else SIGTERM)
        elif command.startswith("wait"):
            waited = [self.background[number] for number in numbers_in(command)] or self.background[:]
            out = "".join(process.communicate(timeout=PATIENCE_SECONDS)[0] for process in waited)
            self.background = [process for process in self.background if process not in waited]
            self.compare(command, out, printed)
        elif command.startswith("quorker ") and not NEEDS_A_SHELL.search(command):
            self.compare(command, self.call(command), printed)
        else:
            process = self.popen(command)
            self.compare(command, process.communicate(timeout=PATIENCE_SECONDS)[0], printed)

    def call(self, command: str) -> str:
        """The output of a `quorker` command, run in this process to save time."""
        out = io.StringIO()
        with pytest.MonkeyPatch.context() as patch, redirect_stdout(out), redirect_stderr(out):
            patch.chdir(self.directory)
            patch.setattr(os, "environ", {"QUORKER_ADDRESS": self.known[PORTS[0]]} | self.env)
            patch.setattr(sys, "path", [*sys.path])
            main(shlex.split(self.in_this_run(command))[1:])
        return out.getvalue()

    def in_this_run(self, command: str) -> str:
        return VARIABLE.sub(lambda found: self.known.get(found[0], found[0]), command)

    def start(self, command: str, printed: str) -> None:
        process = self.popen(command)
        self.background.append(process)
        assert process.stdout is not None
        lines = (line for line in iter(process.stdout.readline, "") if ABOUT_PEERS not in line)
        if WAITS not in printed:  # The last member also waits, if it asks one that is just starting.
            lines = (line for line in lines if WAITS not in line)
        # `quorker dev` relays a member's log and its output separately, so their order varies.
        lines = (line for line in lines if not re.match(r"n\d \| \S+ \S+ INFO ", line))
        self.compare(command, "".join(next(lines, "") for _ in printed.splitlines()), printed)

    def popen(self, command: str) -> subprocess.Popen[str]:
        return subprocess.Popen(
            ["bash", "-c", self.in_this_run(command)],
            cwd=self.directory, env=self.env, text=True,
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        )  # fmt: skip

    def compare(self, command: str, out: str, printed: str) -> None:
        groups: dict[str, str] = {}
        pattern = self.pattern(printed, groups)
        found = re.fullmatch(pattern, out)
        assert found, f"$ {command}\n{out}\n--- but the guide says\n{printed}"
        self.known |= {name: found[group] for group, name in groups.items()}

    def pattern(self, printed: str, groups: dict[str, str]) -> str:
        """A regular expression for the printed output; `groups` maps its groups to names in the
        guide."""
        parts: list[str] = []
        end = 0
        for variable in VARIABLE.finditer(printed):
            parts += [re.escape(printed[end : variable.start()]), self.piece(variable, groups)]
            end = variable.end()
        return "".join([*parts, re.escape(printed[end:])])

    def piece(self, variable: re.Match[str], groups: dict[str, str]) -> str:
        kind, name = str(variable.lastgroup), variable[0]
        if name in self.known:
            return re.escape(self.known[name])
        if kind not in LASTING:
            return PATTERNS[kind]
        group = re.sub(r"\W", "_", f"{kind}_{name}")
        if group in groups:
            return f"(?P={group})"
        groups[group] = name
        return f"(?P<{group}>{PATTERNS[kind]})"

    def stop(self) -> None:
        for process in self.background:
            process.terminate()
            process.communicate(timeout=PATIENCE_SECONDS)


def play(session: Session, language: str, block: str) -> int:
    """Write the file or run the commands of a block. Returns how many commands."""
    if block.startswith("with app.testing():"):  # test_guide.py runs it
        return 0
    if language != "console":
        first, _, rest = block.partition("\n")
        path = session.directory / first.removeprefix("# ")
        if path.parent == session.directory:
            path.write_text(session.in_this_run(block))
        else:  # the block shows a part of one of the example's files
            assert rest in path.read_text()
        return 0
    found = list(commands(block))
    for command, printed in found:
        session.run(command, printed)
    return len(found)


def prepare(session: Session, page: Path) -> None:
    """The tutorial begins in a clone, other pages may use the `tasks.py` of
    docs/operate/find-jobs.md."""
    if page.name != "tutorial.md":
        play(session, *BLOCK.findall((DOCS / "operate/find-jobs.md").read_text())[0])
        return
    clone = session.directory / "path/to/quorker"
    for name in ("core", "transport", "sim", "app", "jepsen_like", "examples"):
        ignored = shutil.ignore_patterns("__pycache__", ".*", "shop.db")
        shutil.copytree(DOCS.parent / name, clone / name, ignore=ignored)
    for name in ("pyproject.toml", "README.md", "LICENSE", "NOTICE"):
        shutil.copy(DOCS.parent / name, clone)
    web = clone / "examples/shop/shop/web.py"
    web.write_text(session.in_this_run(web.read_text()))


@pytest.mark.timeout(600)
@pytest.mark.parametrize("page", SESSIONS, ids=lambda page: page.name)
def test_shell_session_in_the_docs_runs_as_printed(page, tmp_path):
    session = Session(tmp_path)
    prepare(session, page)
    guide = page.read_text()
    if page.name == "find-jobs.md":  # the configuration file needs the member that this page starts
        guide += (DOCS / "reference/settings.md").read_text()
    try:
        counted = sum(play(session, language, block) for language, block in BLOCK.findall(guide))
    finally:
        session.stop()
        for name in [name for name in sys.modules if name.partition(".")[0] in ("tasks", "shop")]:
            del sys.modules[name]
    assert counted == guide.count("\n$ ")


@pytest.mark.parametrize("page", SESSIONS, ids=lambda page: page.name)
def test_every_code_block_of_the_shell_session_is_run(page):
    guide = page.read_text()
    command_lists = guide.count("\n```\nquorker ")  # test_printed_blocks.py parses them
    assert len(BLOCK.findall(guide)) + command_lists == guide.count("\n```") / 2


def test_output_that_differs_from_the_guide_fails_the_check(tmp_path: Path) -> None:
    session = Session(tmp_path)
    session.run("echo 0000ABCDEFGHI 1", "17579MQEEE001 1\n")
    session.run("echo 17579MQEEE001", "17579MQEEE001\n")
    with pytest.raises(AssertionError, match="but the guide says"):
        session.run("echo 0000ABCDEFGHX", "17579MQEEE001\n")
    with pytest.raises(AssertionError, match="but the guide says"):
        session.run("echo two", "one\n")
