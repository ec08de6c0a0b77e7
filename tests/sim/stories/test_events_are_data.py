"""Stories follow the data of events. Only the code that prints reads their texts."""

import ast
import codecs
import json
from dataclasses import asdict
from functools import partial
from pathlib import Path

import msgspec
import pytest

import quorker_sim
from quorker_sim import run
from quorker_sim.cluster.stories.narration.naming import with_process_names
from quorker_sim.cluster.stories.narration.summary import narrate
from quorker_sim.runner.any_case import run_case
from quorker_sim.scenario_files.scenario import load
from quorker_sim.stories.diagram import content_of
from quorker_sim.stories.events import EventKind
from quorker_sim.stories.explain import EVENTS_MAX, chosen
from quorker_sim.stories.foreign_text import recognized
from quorker_sim.stories.story import Story
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.verification.mutants.hunt import hunt
from quorker_sim.verification.mutants.mutant import planted
from quorker_sim.world.text import Tag, converted, values_in

SOURCE = Path(quorker_sim.__file__).parent
STRING_METHODS = {
    "startswith",
    "endswith",
    "removeprefix",
    "removesuffix",
    "partition",
    "rpartition",
    "split",
    "splitlines",
    "find",
    "replace",
}
PATTERN_METHODS = {"match", "fullmatch", "search", "findall", "finditer", "sub"}
READERS = {
    "races/runs.py": "finds the tracebacks that users' programs print",
    "stories/outline.py": "finds the times and values in users' statements",
    "stories/pictures/explanation.py": "draws arrows",
    "stories/repeated_lines.py": "finds the times and transactions in users' statements",
    "stories/violation_subjects.py": "looks for the values that a user's oracle quotes",
}
"""These modules search in the text of an event."""


def is_text(node):
    return isinstance(node, ast.Attribute) and node.attr in ("text", "tagged_text", "words")


def searches_a_text(node):
    match node:
        case ast.Call(ast.Attribute(receiver, method), arguments):
            return (
                is_text(receiver)
                if method in STRING_METHODS
                else method in PATTERN_METHODS and any(map(is_text, arguments))
            )
        case ast.Compare(ast.Constant(), [ast.In() | ast.NotIn()], [container]) | ast.Subscript(container):
            return is_text(container)
    return False


def test_only_the_listed_modules_search_in_the_text_of_an_event():
    sources = {str(path.relative_to(SOURCE)): path.read_text() for path in SOURCE.rglob("*.py")}
    of_events = {
        name: code
        for name, code in sources.items()
        if "StoryEvent" in code or "Sentence" in code or "story.events" in code
    }
    assert {
        name for name, code in of_events.items() if any(map(searches_a_text, ast.walk(ast.parse(code))))
    } == {*READERS}


def choices(case, *, is_reworded):
    """Return the events that each form of the story chooses."""
    story = Story()
    report = run_case(case, story=story)
    for event in story.events if is_reworded else ():
        if event.kind is not EventKind.VIOLATION:
            event.tagged_text = converted(event.tagged_text, partial(codecs.encode, encoding="rot13"))
            event.text = str(event.tagged_text)
    narration = narrate(case, story, report)
    page = content_of(story)
    sentences = [(each.event, each.tone, each.is_minor) for each in narration.sentences]
    return sentences, page["outline"], page["subject"], chosen(story, len(story.events), EVENTS_MAX)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["frozen-worker", "figure-8", "member-replaced"])
def test_rewording_the_events_of_a_scenario_changes_no_choice(name):
    case = load(name).case
    assert choices(case, is_reworded=True) == choices(case, is_reworded=False)


@pytest.mark.slow
@pytest.mark.parametrize(
    "bug", ["stale-votes-count", "stale-reports-are-accepted", "real-fetch-is-renewed-too-late"]
)
def test_rewording_the_events_of_a_failure_changes_no_choice(bug):
    case = hunt(MUTANTS[bug]).report.case
    with planted(MUTANTS[bug]):
        assert choices(case, is_reworded=True) == choices(case, is_reworded=False)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["frozen-worker", "acknowledgement-is-lost", "lock-holder-cut-off"])
def test_each_job_and_token_in_the_text_of_an_event_is_also_data(name):
    for event in run(name).events:
        named = values_in(recognized(event.text), Tag.JOB, Tag.TOKEN)
        assert {*named} <= {*event.values()}, event


def test_tables_have_only_the_released_fields_and_plain_types():
    rows = run({"chaos": "300ms", "plan": [{"at": "100ms", "kind": "pause", "for": "50ms"}]}).table()
    assert [*rows[0]] == [
        "number",
        "at_ns",
        "lane",
        "kind",
        "text",
        "causes",
        "details",
        "at_ms",
        "story_text",
    ]
    values = [each for row in rows for each in (*row.values(), *row["details"].values())]
    assert {*map(type, values)} <= {int, float, str, tuple, dict}


@pytest.mark.parametrize(
    "scenario",
    [{"chaos": "300ms", "plan": [{"at": "100ms", "kind": "pause", "for": "50ms"}]}, "frozen-worker"],
)
def test_events_can_be_serialized(scenario):
    events = run(scenario).events
    assert json.loads(msgspec.json.encode(events)) == json.loads(json.dumps([*map(asdict, events)]))


@pytest.mark.slow
@pytest.mark.parametrize("name", ["n1", "c2 token 123456 {x}"])
def test_lock_keeps_its_name_in_a_violation_that_names_only_its_token(name):
    scenario = {
        "cluster": {"members": 1, "workers": 2, "lease": "5s"},
        "plan": [{"at": "1.5s", "kind": "partition", "from": "members", "worker": 1, "for": "7s"}],
        "ops": [{"kind": "lock", "worker": 1, "at": "1s", "name": name, "work": "8s"}],
    }
    with planted(MUTANTS["holders-do-not-stop"]):
        assert f"keeps using lock {name} " in run(scenario).tell().splitlines()[0]


def test_names_of_users_in_a_violation_are_not_taken_for_ids():
    subjects = {("key", "n2"), ("lock", "c1 of token 123456"), ("who", "n2")}
    text = recognized("c1 asks n2 for counter n2, for `c3` and for the lock c1 of token 123456", subjects)
    assert values_in(text, Tag.TOKEN) == []
    assert with_process_names(text, lambda lane: f"worker {lane[1:]}") == (
        "worker 1 asks member 2 for counter n2, for `c3` and for the lock c1 of token 123456"
    )
