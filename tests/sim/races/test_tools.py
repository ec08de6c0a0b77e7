"""Races has clear errors, a stable file, and works with the command line, pytest and pictures."""

import json
import os
import re
import shlex
import subprocess
import sys
import tomllib
from contextlib import closing, nullcontext
from contextvars import Context
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from quorker_core.errors import InvalidInput
from quorker_sim import NotTested, Races, SimulationWarning, Violation
from quorker_sim.races.accept import accepting
from quorker_sim.races.calls import perform
from quorker_sim.races.parallel import shares_of
from quorker_sim.simulation.saved_races import SavedRaces, read_saved
from tests.sim.races.direct import connect, like, like_safely, races_of, run
from tests.support.function_hosts import with_functions
from tests.support.postgres import needs_postgres

FILE = """
from quorker_sim import Postgres, Programs, Races
from tests.sim.races.direct import POSTS, like, like_safely

races = Races(Programs({"db": Postgres(sql=POSTS)}), {"a": like, "b": like_safely}, crashes=False)

def test_likes():
    races.check()
"""
SIMULATION = """
from quorker_sim import Simulation, Workload

class Likes(Workload):
    def request(self, client, draw):
        yield client.call(like)

simulation = Simulation(races.programs, Likes, faults=[])
"""
FIXED = FILE.replace('"a": like,', '"a": like_safely,')


def python(folder, command):
    variables = os.environ | {"PYTHONPATH": str(Path(__file__).parents[3])}
    arguments = [sys.executable, "-m", *shlex.split(command)]
    return subprocess.run(arguments, cwd=folder, env=variables, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    ("calls", "options", "words"),
    [
        ([], {}, "at least one function"),
        ([like, like], {}, "two calls have the name 'like'"),
        ([lambda: None], {}, "pass a dict with a name for each call"),
        ([7], {}, "a call is 7"),
        ([like], {"accept": "post"}, "pass a list of texts"),
        ([like], {"retried": ["lik"]}, "which is no call; one of: like"),
        ([like], {"retried": [like]}, "no effect with crashes=False"),
        ([like], {"settle": "3m"}, "settle is .*: it must be from"),
        ([like], {"crashes": 1}, "True or False"),
    ],
)
def test_bad_arguments_are_refused(calls, options, words):
    with pytest.raises(InvalidInput, match=words):
        races_of(*calls, **options)


def test_programs_without_postgres_are_refused():
    with pytest.raises(InvalidInput, match="needs a Postgres host, because"):
        Races(with_functions({"web": like}), [like])


def test_entries_of_accept():
    matching = ("post", "post.likes", "*.likes", "a & b: post", "b & a: post.likes", "a & *: post")
    others = ("pos", "post.like", "likes", "a & a: post", "a interrupted: post", "a*")
    assert accepting((*matching, *others), ("b", "a"), "post.likes") == matching


def test_format_of_a_saved_report(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (file := Path("saved/races.toml")).parent.mkdir()
    (saved := SavedRaces((("a", 'b "🙂"'), ("c\x7f",)), "sim.py:races")).write(file)
    table = {"simulation": "../sim.py:races", "pairs": [["a", 'b "🙂"']], "interrupted": ["c\x7f"]}
    assert (tomllib.loads(file.read_text("utf-8")), read_saved(file)) == ({"races": table}, saved)


@pytest.mark.parametrize(
    "body", ["", "[", "pair = []", "pairs = 1", 'pairs = ["ab"]', "interrupted = [1]", 'interrupted = ["x"]']
)
def test_bad_file_is_refused(body, tmp_path):
    (file := tmp_path / "bad.toml").write_text(f"[races]\n{body}")
    with pytest.raises(InvalidInput, match=r"bad\.toml"):
        races_of(like).replay(file)


@pytest.mark.slow
@needs_postgres
def test_report_replays_alone_and_its_rows_stay_text(tmp_path):
    def append():
        with connect() as db:
            (text,) = db.execute('TABLE "x\x1b[2J"').fetchone()
            db.execute('UPDATE "x\x1b[2J" SET t = %s', [text + "\n\x1b$\\x{$<b>"])

    def moved():
        run("SELECT 2")
        append()

    races = races_of(append, sql="""CREATE TABLE "x\x1b[2J" AS SELECT '' AS t""")
    [report] = races.search().reports
    assert all(line.isprintable() and line.startswith("  ") for line in str(report).split("\n")[1:])
    assert str(report).splitlines()[-1] == f"  if harmless: accept={report.accept!r}"
    assert [*map(str, report.replay().reports)] == [str(report)]
    picture = report.plot()
    assert picture.png()
    assert {"append 1", "append 2"} <= {each.get_text() for each in picture.figure.axes[0].texts}

    report.save(file := tmp_path / "saved.toml")
    with pytest.raises(Violation, match="1 report, about append & append"):
        Races(races.programs, {"append": moved}).check_regression(file)
    with pytest.warns(SimulationWarning), pytest.raises(NotTested, match=r"tested nothing .*append alone"):
        Races(races.programs, {"append": lambda: run("SELECT 2")}).check_regression(file)


@pytest.mark.slow
@needs_postgres
def test_saved_race_must_be_found_again_with_its_bug(tmp_path):
    code = SimpleNamespace(like=like_safely)

    def press():
        code.like()

    SavedRaces((("press", "press"),)).write(file := tmp_path / "saved.toml")
    races = races_of(press)
    assert races.check_regression(file, with_bug=patch.object(code, "like", like)).reports == []
    with pytest.raises(AssertionError, match=r"does not find its bug: .* its calls get no report"):
        races.check_regression(file, with_bug=nullcontext())
    with pytest.raises(InvalidInput, match="give a context manager"):
        races.check_regression(file, with_bug=like)


@pytest.mark.slow
@needs_postgres
def test_replay_only_warns_if_a_fix_has_ended_the_conflict(tmp_path):
    def note():
        run("INSERT INTO note DEFAULT VALUES")

    SavedRaces((("like", "note"),)).write(file := tmp_path / "saved.toml")
    with pytest.warns(SimulationWarning, match="its replay tests nothing"):
        races_of(like, note).check_regression(file)


@pytest.mark.slow
@needs_postgres
@pytest.mark.parametrize("status", [200, 302, 403])
def test_saved_race_whose_reader_no_longer_conflicts_fails_only_for_an_error_status(status, tmp_path):
    class Answer(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(status)
            self.end_headers()

    def view():
        with closing(HTTPConnection("web")) as connection:
            connection.request("GET", "/")
            connection.getresponse().close()
        return run("SELECT count(*) FROM note")

    SavedRaces((("like", "view"),)).write(file := tmp_path / "saved.toml")
    races = races_of(like, view, hosts={"web": lambda: HTTPServer(("", 80), Answer).serve_forever(60)})
    refusal = pytest.raises(NotTested, match=r"view alone: .*403") if status >= 400 else nullcontext()
    with pytest.warns(SimulationWarning) as caught, refusal:
        races.check_regression(file)
    assert re.search(
        f"tests nothing .*view alone: GET .*{status}", "\n".join(str(each.message) for each in caught)
    )


@pytest.mark.slow
@needs_postgres
def test_time_ends_a_long_pair_and_keeps_its_report():
    def long():
        like()
        run(*["UPDATE post SET id = 1"] * 12)

    with pytest.warns(SimulationWarning, match="ended before the rest of long & long"):
        search = races_of(long).search(time="1ms")
    assert search.as_dict()["struck"] == {"hold": 10}
    assert search.not_reached == [each.title for each in search.reports] == ["long & long"]


def test_processes_get_all_pairs_before_any_interruption():
    topics = Races(races_of(like).programs, dict.fromkeys("abcde", like)).plan.topics()
    shared = [topic for share in shares_of(topics, 2) for topic in share]
    assert (sorted(shared), [*map(len, shared)]) == (sorted(topics), [2] * 15 + [1] * 5)


@pytest.mark.slow
@needs_postgres
def test_search_names_what_its_time_did_not_reach():
    with pytest.warns(SimulationWarning, match="the search ended before like & like"):
        search = races_of(like_safely, like, accept=["unused"]).search(time="1ms")
    with pytest.raises(NotTested, match="allow more time"):
        races_of(like_safely, like).check(time="1ms")
    assert (search.tried, search.not_reached) == (
        ["like_safely & like_safely"],
        ["like & like", "like & like_safely"],
    )


@pytest.mark.slow
@needs_postgres
def test_command_line(tmp_path):
    (tmp_path / "likes.py").write_text(FILE)
    assert "--seeds does not apply to Races" in python(tmp_path, "quorker sim test likes.py --seeds 3").stderr
    found = python(tmp_path, "quorker sim test likes.py --jobs 2 --time 10m --output json")
    document = json.loads(found.stdout)
    assert [each["changes"] for each in document["alone"]] == [["post"], ["post"]]
    assert [found.stderr.count(f"{name} alone: ") for name in "ab"] == [1, 1]
    assert (found.returncode, document["tried"]) == (1, ["a & a", "b & b", "a & b"])
    assert [each["accept"] for each in document["reports"]] == [["a & a: post.likes", "a & b: post.likes"]]
    (tmp_path / "likes.py").write_text(FIXED)
    fixed = python(tmp_path, f"quorker sim replay {document['file']}")
    assert fixed.returncode == 0
    assert "trials of 2 pairs" in fixed.stdout


@pytest.mark.slow
@needs_postgres
def test_command_fails_if_its_time_ends_first(tmp_path):
    (tmp_path / "likes.py").write_text(FIXED)
    done = python(tmp_path, "quorker sim test likes.py --time 1ms")
    assert done.returncode == 1
    assert done.stdout.splitlines()[-1].startswith("not tested: the search ended before b & b")


@pytest.mark.slow
@needs_postgres
def test_file_with_a_simulation_too_runs_both(tmp_path):
    (tmp_path / "likes.py").write_text(FILE + SIMULATION)
    both = python(tmp_path, "quorker sim test likes.py --seeds 1 --to found.toml -o json")
    document = json.loads(both.stdout)
    assert (both.returncode, document["runs"], document["races"]["file"]) == (1, 1, "found-races.toml")
    assert document["wrong"] == document["races"]["wrong"] != ""
    assert "leaves out" not in both.stderr
    alone = python(tmp_path, "quorker sim test likes.py:simulation --seeds 1")
    assert (alone.returncode, "leaves out" in alone.stderr) == (0, False)
    assert "cannot see: races within one SQL statement" in alone.stdout


@pytest.mark.slow
@needs_postgres
@pytest.mark.parametrize(("renamed", "command"), [("simulation", ""), ("races", " --seeds 1")])
def test_command_names_what_it_leaves_out(renamed, command, tmp_path):
    (tmp_path / "likes.py").write_text(f"{FILE}{SIMULATION}other = {renamed}\ndel {renamed}\n")
    printed = python(tmp_path, f"quorker sim test likes.py{command}").stderr
    assert "leaves out other: name each one, as in `quorker sim test likes.py:other`" in printed


@pytest.mark.slow
@needs_postgres
def test_command_names_the_rule_that_a_program_breaks(tmp_path):
    (tmp_path / "web.py").write_text("import subprocess\nsubprocess.run(['true'])")
    (tmp_path / "likes.py").write_text(FILE.replace('{"db"', '{"web": "web.py", "db"'))
    printed = python(tmp_path, "quorker sim test likes.py").stdout
    assert printed.startswith('the run breaks the guarantee "programs stay in the simulation": ')


@pytest.mark.slow
@needs_postgres
def test_pytest_saves_the_reports_and_says_what_a_pass_has_tried(tmp_path):
    (tmp_path / "test_likes.py").write_text(FILE)
    lines = python(tmp_path, "pytest --quorker-time 1ms").stdout.splitlines()
    assert any("post.likes is 1, not 2" in line for line in lines)
    [again] = (line for line in lines if line.startswith("python -m "))
    (tmp_path / "test_likes.py").write_text(FIXED)
    fixed = python(tmp_path, again.removeprefix("python -m "))
    assert fixed.returncode == 0
    assert "trials of 1 pair " in fixed.stdout
    assert "cannot see: " in fixed.stdout


@pytest.mark.parametrize(
    ("body", "shown"),
    [
        ("\n<!DOCTYPE html><style>\np { margin: 0 }</style><h1>403</h1><p>No token.</p>", "403 No token."),
        ('{"error":\n "<id> is missing"}', '{"error": "<id> is missing"}'),
    ],
)
def test_failed_call_shows_the_text_of_an_error_page(body, shown):
    assert (
        Context().run(perform, lambda: SimpleNamespace(status_code=403, headers={}, text=body), (), []).detail
        == shown
    )
