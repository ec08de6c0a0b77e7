"""The files and commands of the simulation guides work as printed."""

from __future__ import annotations

import shutil

import pytest

from tests.project.test_command_guide import BLOCK, DOCS, PATIENCE_SECONDS, Session, play


class FreshSession(Session):
    """Runs each `quorker` command in a new process, which sees the reader's edits."""

    def call(self, command):
        return self.popen(command).communicate(timeout=PATIENCE_SECONDS)[0]


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "page", ["simulation-tutorial.md", "your-own-simulation.md", "pictures.md", "simulate-programs.md"]
)
def test_guide_runs_as_printed(page, tmp_path):
    shutil.copy(DOCS.parent / "examples/key_value/key_value.py", tmp_path)
    session, guide = FreshSession(tmp_path), (DOCS / page).read_text()
    try:
        counted = sum(play(session, language, block) for language, block in BLOCK.findall(guide))
    finally:
        session.stop()
    assert counted == guide.count("\n$ ")
