"""A helper command gets its declared answer, or is refused by name. None is really run."""

import ast
import asyncio
import ctypes.util
import os
import re
import subprocess
import sys
import uuid
from pathlib import Path

import pytest
import trio

from quorker_core.errors import InvalidInput
from quorker_sim import Programs, Simulation
from tests.sim.programs.running import Idle, idle, run_call, value_of
from tests.support.function_hosts import with_functions

pytestmark = pytest.mark.slow
COMMANDS = {"git": (3, "usage"), "git rev-parse": "1a2b\n", "touch": 0, "big": "x" * 100_000}
REVISION = ["/usr/bin/git", "rev-parse", "HEAD"]


def into_file():
    with open("/data/out", "w") as file:
        subprocess.run(REVISION, stdout=file, stderr=subprocess.DEVNULL, check=True)
    return Path("/data/out").read_text()


async def blocking_in_a_loop():
    return subprocess.run(REVISION, capture_output=True, text=True, check=True).stdout  # noqa: ASYNC221


async def on_asyncio():
    process = await asyncio.create_subprocess_exec(*REVISION, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    output, _ = await process.communicate(b"input")
    assert await process.wait() == 0
    return output.decode()


async def on_trio():
    return (await trio.run_process(REVISION, capture_stdout=True, stdin=b"input")).stdout.decode()


def through_popen():
    with os.popen("git rev-parse HEAD 2>&1") as output:
        return output.read()


WAYS = {
    "check_output": lambda: subprocess.check_output(REVISION, text=True, input="x" * 100_000, timeout=5),
    "file": into_file,
    "blocking": blocking_in_a_loop,
    "asyncio": on_asyncio,
    "trio": lambda: trio.run(on_trio),
    "popen": through_popen,
    "quiet": lambda: subprocess.getoutput("LANG=C git rev-parse HEAD 2> /dev/null") + "\n",
}


@pytest.mark.parametrize("way", WAYS.values(), ids=WAYS)
def test_command_has_the_output_of_its_longest_key(way):
    assert value_of(way, commands=COMMANDS) == "1a2b\n"


def test_command_has_its_exit_code_and_no_effect(tmp_path):
    def call():
        with pytest.raises(subprocess.CalledProcessError) as caught:
            subprocess.check_output(["git", "status"])
        codes = subprocess.call(["touch", tmp_path / "file"]), os.waitstatus_to_exitcode(os.system("git"))
        return caught.value.returncode, caught.value.output, *codes, len(subprocess.check_output("big"))

    run = run_call(call, commands=COMMANDS).check()
    assert run.history[0].value == (3, b"usage", 0, 3, 100_000)
    assert "runs `git status`, which has the declared exit code 3" in run.outline(full=True)
    assert not (tmp_path / "file").exists()


def test_named_program_may_pass_its_own_streams(tmp_path):
    (tmp_path / "main.py").write_text("import subprocess, sys\nsubprocess.run('git', stdout=sys.stdout)\n")
    programs = Programs({"web": tmp_path / "main.py"}, commands=COMMANDS)
    assert Simulation(programs, Idle, faults=[]).run(0).violation is None


@pytest.mark.parametrize(
    ("start", "shown", "key"),
    [
        (lambda: subprocess.call(["true", "a b"]), "true 'a b'", "true"),
        (lambda: subprocess.call([sys.executable, "-m", "this", "x"]), "python -m this x", "python -m this"),
        (lambda: os.system("A=1 B= true c=2"), "true c=2", "true"),
        (lambda: os.system("touch &> log"), "touch &> log", None),
        (lambda: os.system("touch 2 >/dev/null"), "touch 2 > /dev/null", None),
        (lambda: os.system("touch; true"), "touch ; true", "touch ; true"),
        (lambda: subprocess.call("git --version|true", shell=True), "git --version | true", None),
    ],
)
def test_refusal_names_the_command_and_a_remedy_that_works(start, shown, key):
    detail = run_call(start, commands=COMMANDS).violation.detail
    assert f"runs `{shown}` as a real process at test_helper_commands.py:" in detail
    remedy = ast.literal_eval(re.search(r"commands=(.*) to Programs", detail)[1])
    assert remedy == {key or shown: 0}
    assert value_of(start, commands=remedy) == 0


def test_start_that_cannot_be_answered_names_its_call():
    detail = run_call(lambda: os.posix_spawnp("true", ["true"], {}), commands={"true": 0}).violation.detail
    assert "calls os.posix_spawnp to run `true` as a real process" in detail


@pytest.mark.parametrize(
    "commands", [["git"], {"": 0}, {1: 0}, {"git": 256}, {"git": True}, {"git": None}, {"git": ("a", 0)}]
)
def test_unusable_commands_are_rejected(commands):
    with pytest.raises(InvalidInput, match=r"^commands .*: (pass|write) "):
        with_functions({"server": idle}, commands=commands)


def test_lookups_of_the_standard_library_need_no_declaration():
    assert value_of(lambda: ctypes.util.find_library("m")) == ctypes.util.find_library("m")
    assert value_of(lambda: uuid.uuid1().node == uuid.getnode())
