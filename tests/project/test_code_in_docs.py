"""The code of the README and of some pages runs.

Other pages: `tests/project/test_guide.py`, `test_command_guide.py`, `test_frameworks.py`.
"""

import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from quorker.members.loopback_addresses import free_addresses
from quorker_core.raft.log import RaftLog
from quorker_jepsen_like.commands import COMMAND_SCRIPT
from quorker_sim.verification.mutants.mutant import Mutant, always, bug, instead, planted

ROOT = Path(__file__).resolve().parents[2]
BLOCK = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)


def blocks(page: Path, language: str) -> list[str]:
    return [code for name, code in BLOCK.findall(page.read_text()) if name == language]


def test_first_job_of_the_readme_runs_as_printed(tmp_path):
    tasks, _ = blocks(ROOT / "README.md", "python")
    *_, session, _ = blocks(ROOT / "README.md", "console")
    (tmp_path / "tasks.py").write_text(tasks)
    ran = subprocess.run(
        [sys.executable, "-W", "error", "tasks.py"],
        cwd=tmp_path, capture_output=True, text=True, check=False, timeout=120,
    )  # fmt: skip
    assert (ran.returncode, f"$ python tasks.py\n{ran.stdout}", ran.stderr) == (0, session, "")


def test_story_of_the_readme_is_what_make_replay_prints(tmp_path):
    command, story = blocks(ROOT / "README.md", "console")[0].split("\n", 1)
    assert f"$(or $(SCENARIO),{command.split()[-1]})" in (ROOT / "Makefile").read_text()
    ran = run_quorker(command.removeprefix("$ quorker "), tmp_path)
    assert ran.returncode == 0, ran.stdout
    assert re.fullmatch(r"(?:.*\n)+".join(map(re.escape, story.split("...\n"))), ran.stdout), ran.stdout


def run_quorker(command, folder):
    return subprocess.run(
        [sys.executable, "-m", "quorker", *command.split()],
        cwd=folder, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False,
    )  # fmt: skip


@pytest.mark.slow
def test_bug_of_the_ticket_example_is_found_shrunk_and_replayed(tmp_path):
    shutil.copytree(ROOT / "examples/tickets", tmp_path / "examples/tickets")
    found = run_quorker("sim test examples/tickets/tickets.py", tmp_path).stdout
    failure = re.match(
        r"(seed \d+ breaks ExactlyOnce: 'order-\d+' was written 2 times).*\nshrunk to .*, 1 of Buy:", found
    )
    assert failure, found
    assert failure[1] in run_quorker("sim replay shrunk.toml", tmp_path).stdout


@pytest.mark.slow
def test_three_members_of_the_readme_run_as_written(tmp_path):
    """The test runs every line in a shell, on free ports, with the `tasks.py` of the README."""
    (script,) = blocks(ROOT / "docs/operate/plan.md", "sh")
    for port, free in zip(("7701", "7702", "7703"), free_addresses(3), strict=True):
        script = script.replace(f"127.0.0.1:{port}", free)
    (tmp_path / "tasks.py").write_text(blocks(ROOT / "README.md", "python")[0])
    (tmp_path / "quorker").write_text(f'#!/bin/sh\nexec {sys.executable} -c "{COMMAND_SCRIPT}" "$@"\n')
    (tmp_path / "quorker").chmod(0o700)
    env = {name: value for name, value in os.environ.items() if not name.startswith("QUORKER_")}
    with subprocess.Popen(
        ["bash", "-ec", f"{script}\nwait"],
        cwd=tmp_path, env=env | {"PATH": f"{tmp_path}:{env['PATH']}"}, start_new_session=True,
        stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
    ) as shell:  # fmt: skip
        try:
            out, err = shell.communicate(timeout=120)
        except subprocess.TimeoutExpired:
            os.killpg(shell.pid, signal.SIGKILL)  # kills the members too
            raise
    assert shell.returncode == 0, err
    assert re.search(r"^members  1, 2, 3: 3 vote, \d may fail$", out, re.MULTILINE), out
    results = re.findall(r"^[0-9A-Z]{13}  succeeded: 'welcome, user (\d+)'$", out, re.MULTILINE)
    assert results == ["42", "43"]


def test_planted_bug_of_the_simulation_page_is_found() -> None:
    text = blocks(ROOT / "docs/internals/extend-the-simulator.md", "python")[0]
    mutant = eval(
        text, {"bug": bug, "instead": instead, "RaftLog": RaftLog, "always": always}
    )  # the code comes from our own docs
    assert isinstance(mutant, Mutant)
    honest = RaftLog.is_up_to_date
    with planted(mutant):
        assert RaftLog.is_up_to_date is not honest
