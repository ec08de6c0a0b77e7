"""The files and commands of the simulation guides work as printed."""

from __future__ import annotations

import re
import shutil

import pytest

from tests.project.test_command_guide import BLOCK, DOCS, PATIENCE_SECONDS, Session, play

PROGRESS = re.compile(r"^no failure up to seed .*\n", re.MULTILINE)  # Slower machines print more of these.


class FreshSession(Session):
    """Runs each `quorker` command in a new process, which sees the reader's edits."""

    def call(self, command):
        return PROGRESS.sub("", self.popen(command).communicate(timeout=PATIENCE_SECONDS)[0])


def play_in_project(session, language, block):
    """Like `play`, but also write the files of a Django project, which are in its folders."""
    path = session.directory / block.partition("\n")[0].removeprefix("# ")
    if language == "python" and (session.directory / "manage.py").exists():
        path.write_text(block)
    return play(session, language, block)


def run_guide(page, folder):
    session, guide = FreshSession(folder), (DOCS / page).read_text()
    try:
        counted = sum(play_in_project(session, language, block) for language, block in BLOCK.findall(guide))
    finally:
        session.stop()
    assert counted == guide.count("\n$ ")


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "page",
    [
        "simulate/tutorial-raft.md",
        "simulate/workloads.md",
        "simulate/search.md",
        "simulate/programs.md",
        "simulate/applications.md",
        "simulate/protocols.md",
        "simulate/redis.md",
    ],
)
def test_guide_runs_as_printed(page, tmp_path):
    shutil.copy(DOCS.parent / "examples/key_value/key_value.py", tmp_path)
    run_guide(page, tmp_path)
