"""The files and commands of the simulation guides work as printed."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest

from tests.project.test_command_guide import BLOCK, DOCS, PATIENCE_SECONDS, Session, play
from tests.support.postgres import needs_postgres

# Slower machines print more of these lines.
PROGRESS = re.compile(r"^(no failure up to seed|\d+ of \d+ pairs and calls) .*\n", re.MULTILINE)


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


def run_guide(page, folder, section=""):
    """Play a whole page, or only the section with the given heading."""
    session, guide = FreshSession(folder), (DOCS / page).read_text()
    if section:
        guide = guide.split(f"\n## {section}\n")[1].partition("\n## ")[0]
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
        "simulate/protocols.md",
    ],
)
def test_guide_runs_as_printed(page, tmp_path):
    shutil.copy(DOCS.parent / "examples/key_value/key_value.py", tmp_path)
    run_guide(page, tmp_path)


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_redis_example_runs_as_printed(tmp_path):
    """`test_code_in_docs.py` runs the other example of this page, which needs PostgreSQL."""
    run_guide("simulate/databases.md", tmp_path, "Simulate Redis")


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_lost_update_of_django_jobs_on_sqlite_is_found_and_its_fix_passes(tmp_path):
    run_guide(Path(__file__).with_name("django_on_sqlite.md"), tmp_path)


@pytest.mark.slow
@needs_postgres
def test_guide_to_races_and_its_part_of_the_readme_run_as_printed(tmp_path, tmp_path_factory):
    (tmp_path / "shop.py").write_text(BLOCK.findall((DOCS / "simulate/races.md").read_text())[0][1])
    run_guide("../README.md", tmp_path, "Find the races of a web application")
    run_guide("simulate/races.md", tmp_path_factory.mktemp("guide"))
