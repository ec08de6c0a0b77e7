"""Measures how long a user of the simulator waits, in this version and in the last release.

    story   CPU seconds of `quorker sim test` on a program with a race, up to the shrunk story
    search  successful calls per CPU second of `quorker sim test` on a correct program
    setup   CPU seconds in which a second command prepares its database
    limit   the same calls per CPU second, one after the other on real processes that are running

Each figure includes PostgreSQL's processes. The first command of a round, `story`, starts without
a kept database. bug_search.py measures which bugs the search finds.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterable
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple
from urllib.parse import urlsplit

ROOT: Final = Path(__file__).absolute().parents[1]
sys.path.append(str(ROOT))

import psycopg
from rounds import Round, measure_rounds, parser_of, table
from servers import ENVIRONMENT, LAST_RELEASE, postgres, python_of, started, with_descendants

from quorker.members.loopback_addresses import free_addresses, is_free
from quorker_jepsen_like.commands import COMMAND_SCRIPT
from quorker_jepsen_like.waiting import until
from tests.applications.catalogue import APPLICATIONS
from tests.published_bugs.catalogue import installed

FOLDERS: Final = ("examples/hotel", "tests/applications/project", "bench/web_projects")
ROWS: Final = ("story", "search", "setup", "limit")
REAL_CALLS: Final = 100


class Project(NamedTuple):
    """Names two simulations, and the arguments of Python that do the same on real processes."""

    failing: str
    passing: str
    migrate: str
    serve: str
    call: str
    database: str = "postgres"
    requirements: str = ""


PROJECTS: Final = {
    "fastapi": Project(
        "likes.py:failing", "likes.py:passing", "likes.py", "-m uvicorn likes:api --port", "likes:click"
    ),
    "hotel": Project(
        "likes_sim.py:lost_update",
        "likes_sim.py:with_row_lock",
        "manage.py migrate",
        "manage.py runserver --noreload",
        "browser:post like_with_lock",
        database="hotel",
    ),
    "oscar": Project(
        "oscar_sim.py:failing",
        "oscar_sim.py:passing",
        "-m django migrate --settings oscar_settings",
        "-m django runserver --noreload --settings oscar_settings",
        "oscar_sim:register",
        requirements=APPLICATIONS["django-oscar"].requirements,
    ),
}


class Copy:
    """Measures one version in a new copy of a project."""

    def __init__(self, project: Project, release: str, folder: Path) -> None:
        self._project, self._python, self._folder = project, python_of(release), folder
        libraries = project.requirements and installed(*project.requirements.split())
        self._environment = ENVIRONMENT | {"PYTHONPATH": libraries, "no_proxy": "*"}
        for each in FOLDERS:
            shutil.copytree(ROOT / each, folder, dirs_exist_ok=True)

    def _run(self, *words: str, exit_code: int = 0) -> str:
        command = [self._python, *words]
        done = subprocess.run(
            command, cwd=self._folder, env=self._environment, capture_output=True, text=True, check=False
        )
        if done.returncode != exit_code:
            sys.exit(f"{command} exits with {done.returncode}:\n{done.stdout}{done.stderr}")
        return done.stdout

    def _sim_test(self, *words: str, exit_code: int) -> tuple[Any, float]:
        began = sum(os.times()[:4])
        printed = self._run("-c", COMMAND_SCRIPT, "sim", "test", *words, "-o", "json", exit_code=exit_code)
        return json.loads(printed), sum(os.times()[:4]) - began

    def story(self) -> float:
        result, seconds = self._sim_test(self._project.failing, exit_code=1)
        assert not result["wrong"].startswith("exception"), result["wrong"]
        return seconds

    def search(self, seeds: int) -> float:
        result, seconds = self._sim_test(self._project.passing, "--seeds", str(seeds), exit_code=0)
        return result["calls"]["ok"] / seconds

    def setup(self) -> float:
        return float(self._run("measure.py", "setup", self._project.passing.replace(".py", "")).split()[-1])

    def limit(self) -> float:
        project, port = self._project, free_addresses(1)[0].partition(":")[2]
        with postgres(self._folder) as db:
            if project.database != "postgres":
                with psycopg.connect(db.url, autocommit=True) as connection:
                    connection.execute(f"CREATE DATABASE {project.database}".encode())
            # With PGHOSTADDR, libpq does not look up the host "db".
            self._environment |= {"PGHOSTADDR": "127.0.0.1", "PGPORT": str(urlsplit(db.url).port)}
            self._run(*project.migrate.split())
            serve = [self._python, *project.serve.split(), port]
            with started(serve, self._folder, env=self._environment) as web:
                until(lambda: not is_free(int(port)), "the web server listens")
                self._run("measure.py", "calls", port, "1", *project.call.split())
                began = cpu_seconds([web.pid, *db.pids])
                of_client = self._run("measure.py", "calls", port, str(REAL_CALLS), *project.call.split())
                return REAL_CALLS / (cpu_seconds([web.pid, *db.pids]) - began + float(of_client))


def cpu_seconds(pids: Iterable[int]) -> float:
    return sum(sum(each.cpu_times()[:4]) for pid in pids for each in with_descendants(pid))


def measure(given: argparse.Namespace, number: int, folder: Path) -> Round:
    found: Round = {name: {row: {} for row in given.rows} for name in given.projects}
    for name, rows in found.items():
        for version in given.versions[:: -1 if number % 2 else 1]:
            copy = Copy(PROJECTS[name], version.replace("this", ""), folder / f"{name}-{version}")
            measures = {"story": copy.story, "search": partial(copy.search, given.seeds), "setup": copy.setup}
            for row in (row for row in measures if row in rows):
                rows[row] = dict(sorted({**rows[row], version: measures[row]()}.items()))
        if "limit" in rows:
            rows["limit"] = Copy(PROJECTS[name], "", folder / name).limit()
    return found


def main() -> None:
    parser, versions = parser_of(__doc__, rounds=3), ["this", LAST_RELEASE]
    parser.add_argument("--projects", nargs="+", choices=PROJECTS, default=[*PROJECTS])
    parser.add_argument("--rows", nargs="+", choices=ROWS, default=ROWS)
    parser.add_argument("--versions", nargs="+", choices=versions, default=versions)
    parser.add_argument("--seeds", type=int, default=100, help="of the search that passes")
    given = parser.parse_args()
    if "setup" in given.rows and not {"story", "search"} & {*given.rows}:
        parser.error("setup is measured in a second command: add story or search to --rows")
    print(*table(measure_rounds(given, partial(measure, given))), sep="\n")


if __name__ == "__main__":
    main()
