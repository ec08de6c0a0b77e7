"""The files, commands and stories of the simulation guides work as printed.

A `text` block shows some lines of what the command before it has printed. A `quorker` command must
exit with 1 if the page shows a failure, and otherwise with 0.
"""

import re
import shutil
from pathlib import Path

import pytest

from tests.project.test_command_guide import PATIENCE_SECONDS, Session, play
from tests.support.manual import EXCEPTIONS, ROOT, Block, assert_excerpt, blocks_of
from tests.support.postgres import needs_postgres

GUIDES = (
    "internals/extend-the-simulator.md",
    "internals/reading-guide.md",
    "internals/testing.md",
    "reference/guarantees.md",
    "simulate/measure.md",
    "simulate/programs.md",
    "simulate/scenarios.md",
    "simulate/workloads.md",
)
PREPARED_GUIDES = (
    ("../README.md", "Simulate your own code"),
    ("simulate/bugs-found.md", "A cancelled command answers the next caller"),  # campaign `published-bugs`
    ("simulate/bugs-found.md", "A gallery of textbook bugs"),  # test_bug_gallery.py
    ("simulate/databases.md", ""),
    ("simulate/job-server.md", "Find three bugs"),  # test_job_server.py
    ("simulate/races.md", ""),
    ("simulate/search.md", ""),
    ("simulate/tutorial-web.md", ""),  # test_database_bugs.py
    ("simulate/tutorial.md", ""),
)
"""These pages and sections need files or services, so each has its own test."""
# Slower machines print more of these lines.
PROGRESS = re.compile(r"^(no failure up to seed|\d+ of \d+ pairs and calls) .*\n", re.MULTILINE)
FAILURE = re.compile(r"\bbreaks\b|unlike the nearest serial outcome")


class FreshSession(Session):
    """Runs each `quorker` command in a new process, which sees the reader's edits."""

    def __init__(self, directory):
        super().__init__(directory)
        del self.env["UVICORN_PORT"]  # A simulated server keeps its usual port.
        self.out = ""  # of the last command
        self.code = None  # of the last command, if that was `quorker`

    def run(self, command, printed, *, fails=False):
        self.code = None
        if command.startswith("quorker sim test ") and printed.startswith("seed "):
            command += " --shrink-time 1h"  # Otherwise, a busy machine would tell another story.
        super().run(command, printed)
        expected = 1 if fails or FAILURE.search(printed) else 0
        assert self.code in (None, expected), f"$ {command}\n{self.out}\n--- exits with {self.code}"

    def call(self, command):
        process = self.popen(command)
        out = process.communicate(timeout=PATIENCE_SECONDS)[0]
        self.code = process.returncode
        return PROGRESS.sub("", out)

    def compare(self, command, out, printed):
        self.out = out
        super().compare(command, out, printed)


def is_played(block):
    """Other listed commands are never run, because they could reach a cluster of this machine."""
    is_sim = {line.startswith("quorker sim ") for line in block.listed_commands} == {True}
    is_file = block.language in ("python", "toml") and re.match(r"# \S+\n", block.text)
    return (is_sim or is_file or block.language in ("console", "text")) and not block.is_exception


def play_block(session, block):
    if block.language == "text":
        assert_excerpt(block.text, session.out)
    elif block.listed_commands:
        for command in block.listed_commands:
            exception = EXCEPTIONS["commands"].get(command, {})
            failure = exception.get("fails", "")
            session.run(exception.get("instead", command), f"...{failure}...", fails=bool(failure))
    else:
        if block.language == "python" and (session.directory / "manage.py").exists():
            # The files of a Django project are in its folders, where `play` writes none.
            (session.directory / block.text.partition("\n")[0].removeprefix("# ")).write_text(block.text)
        play(session, block.language, block.text)


def run_guide(page, folder, section=""):
    """Play a whole page, or only the section with the given heading."""
    session, blocks = FreshSession(folder), [*filter(is_played, blocks_of(page, section))]
    assert blocks
    try:
        for block in blocks:
            play_block(session, block)
    finally:
        session.stop()
    return session


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("page", GUIDES)
def test_guide_runs_as_printed(page, tmp_path):
    shutil.copy(ROOT / "examples/key_value/key_value.py", tmp_path)
    run_guide(page, tmp_path)


@pytest.mark.slow
def test_tutorial_runs_as_printed_and_its_fix_does_not_survive_crashes(tmp_path, monkeypatch):
    """If the output differs, run docs/make_tutorial_output.py."""
    monkeypatch.setenv("COLUMNS", "80")
    assert not any("..." in block.text for block in blocks_of("simulate/tutorial.md"))
    session = run_guide("simulate/tutorial.md", tmp_path)
    for name in ("broadcast.py", "test_broadcast.py"):
        assert (tmp_path / name).read_text() == (ROOT / "examples/broadcast" / name).read_text()
    test = tmp_path / "test_broadcast.py"
    test.write_text(test.read_text().replace('"split"', '"split", "crash"'))
    session.run("quorker sim test test_broadcast.py", "seed ... breaks News: ... never gets ...")


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_guide_to_searches_runs_as_printed_on_the_first_broadcast(tmp_path):
    test, naive, _, regression = (
        each for each in blocks_of("simulate/tutorial.md") if each.language == "python"
    )
    files = {"test_broadcast.py": test, "broadcast.py": naive, "test_regressions.py": regression}
    for name, block in files.items():
        (tmp_path / name).write_text(block.text)
    session = run_guide("simulate/search.md", tmp_path)
    session.run("python -m pytest -q test_regressions.py", "...never gets...1 failed...")


@pytest.mark.slow
def test_listed_command_that_is_parsed_but_refused_is_noticed(tmp_path):
    with pytest.raises(AssertionError, match="exits with 2"):
        play_block(FreshSession(tmp_path), Block("docs/new.md", "", "quorker sim explain --seed 42\n"))


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_guide_to_databases_runs_as_printed_and_its_fix_passes(tmp_path):
    session = run_guide("simulate/databases.md", tmp_path)
    tickets = tmp_path / "tickets_sim.py"
    without_search, _, _ = tickets.read_text().partition("print(")
    tickets.write_text(without_search.replace("Redis()", "Redis(durable=True)"))
    session.run("quorker sim test tickets_sim.py --seeds 20", "...every guarantee held...")


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_lost_update_of_django_jobs_on_sqlite_is_found_and_its_fix_passes(tmp_path):
    run_guide(Path(__file__).with_name("django_on_sqlite.md"), tmp_path)


@pytest.mark.slow
@needs_postgres
def test_guide_to_races_and_its_part_of_the_readme_run_as_printed(tmp_path, tmp_path_factory):
    (tmp_path / "shop.py").write_text(blocks_of("simulate/races.md")[0].text)
    run_guide("../README.md", tmp_path, "Simulate your own code")
    run_guide("simulate/races.md", tmp_path_factory.mktemp("guide"))
