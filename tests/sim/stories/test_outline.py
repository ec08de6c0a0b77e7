"""Tests what an outline keeps and what it folds, on stories that are written by hand."""

import re

import pytest

from quorker_sim.stories.events import NO_TRAIT, EventKind, Note, Trait
from quorker_sim.stories.explain import OUTLINE_MAX, explain
from quorker_sim.stories.outline import full_outline, outline
from quorker_sim.stories.story import Story
from quorker_sim.world.text import Tag, Text, tagged
from quorker_sim.world.units import MS

K = EventKind
CALL, RETURN, FAULT, CALM = "calls f()", "gets None for f()", "crash: web is killed", "all faults end"
POLL = "w#1 GET job -> nil"


def note_for(line):
    """Return the data of a statement, or of a line that a program prints or logs."""
    prefix, _, words = line.partition(" ")
    if "#" not in prefix:
        return Note(words, Trait.PRINTED if prefix == "prints:" else Trait.LOGGED, f"{prefix} ")
    request, arrow, result = words.partition(" -> ")
    commits = Trait.COMMIT if words.endswith(("COMMIT", "commits")) else NO_TRAIT
    return Note(Text(tagged(Tag.REQUEST, request), arrow, result), Trait.STATEMENT | commits, f"{prefix} ")


def story_of(texts, *, is_of_programs=True, gap_ns=10 * MS):
    story, calls = Story(), []
    story.is_of_programs, story.now = is_of_programs, lambda: len(story.events) * gap_ns
    for text in texts:
        if text == CALL:
            calls.append(story.enter("c1", K.OPERATION, text, call="call"))
        elif text == RETURN:
            story.enter("c1", K.OPERATION, text, call="call", began=calls.pop(), outcome="ok", result="")
        elif text in (FAULT, CALM):
            story.enter(*(("nemesis", K.FAULT) if text == FAULT else ("run", K.PHASE)), text)
        else:
            story.enter(
                "db",
                K.NOTE,
                note_for(text),
                outlined=1,
                **{"session": text.split()[0]} if "#" in text else {},
            )
    return story


def told(*texts, **options):
    story = story_of(texts, **options)
    assert len([*full_outline(story)]) == len(texts)
    short = (re.sub(r"^ *([\d.]+ ms  \w+ +)?", "", line) for line in outline(story))
    return [re.sub(r" \(and (\d+) more times? until .*", r"+\1", line) for line in short]


def test_start_up_is_left_out_except_for_its_errors_and_what_follows_a_fault():
    kept = ["logs: no cache", FAULT, "w#2 SET b 1 -> OK", CALL]
    assert told("prints: ready", "w#1 SET a 1 -> OK", *kept) == kept


@pytest.mark.parametrize(
    "texts",
    [
        pytest.param(["prints: ready", POLL], id="no call"),
        pytest.param([POLL, CALM, CALL], id="only a call of the check"),
        pytest.param([CALL] * 5 + [f"web#{n} GET n -> 0" for n in range(5)], id="a race"),
        pytest.param([CALL, POLL, RETURN] * 40, id="equal calls"),
        pytest.param([CALL, RETURN, POLL, POLL] * 5, id="jobs that run twice"),
        pytest.param([CALL, *(f"web#1 GET {n} -> 0" for n in range(300))], id="a long call"),
        pytest.param([CALL, RETURN, *["w#1 GET n -> 0", "w#1 GET n -> 1"] * 6], id="changing answers"),
        pytest.param([CALL, *(f"w#1 ADD '2024-05-01 1{n}:00:00'" for n in range(9))], id="dates as data"),
        pytest.param([CALL, *(f"w#1 ADD 1617555010{n}" for n in range(9))], id="phone numbers"),
        pytest.param([CALL, *(f"w#1 ADD '1{n}:00:00'" for n in range(4))], id="times in one call"),
        pytest.param(
            ["a#1 INSERT 1, and commits", "b#2 INSERT 1, and commits", CALL], id="a race at the start"
        ),
    ],
)
def test_statements_that_are_no_polls_are_all_kept(texts):
    assert told(*texts) == texts


def test_long_job_is_kept_but_a_timer_with_a_counter_is_cut():
    texts = [CALL, RETURN, *(f"w#1 GET {n} -> 0" for n in range(300))]
    assert told(*texts, gap_ns=MS) == texts
    assert told(*texts) == [*texts[:22], "… 240 more", *texts[-40:]]


def test_backlog_of_equal_jobs_does_not_fold_the_jobs_of_other_calls():
    assert told(*[CALL, RETURN] * 3, *[POLL] * 3, CALL, RETURN, POLL)[6:] == [
        f"{POLL} +2",
        CALL,
        RETURN,
        POLL,
    ]


def test_poll_is_folded_across_calls_until_its_session_does_something_else():
    job = "w#1 DEL job -> 1"
    assert told(*[POLL] * 5, CALL, POLL, RETURN, POLL, job, POLL, POLL) == (
        [CALL, f"{POLL} +1", RETURN, job, f"{POLL} +1"]
    )


def test_heartbeat_is_folded_although_its_session_and_its_timestamp_change():
    beats = [f"w#{n} SET 170000000{n}.5 2023-11-14T22:13:2{n} -> OK" for n in range(9)]
    assert told(CALL, RETURN, *beats) == [CALL, RETURN, f"{beats[0]} +8"]
    assert [*outline(story_of([CALL, RETURN, *beats]))][-1].endswith("with other timestamps)")


def test_transaction_is_folded_as_a_whole_or_not_at_all():
    idle, busy = ["w#1 BEGIN", POLL, "w#1 COMMIT"], ["w#1 BEGIN", POLL, "w#1 DELETE -> 1 row", "w#1 COMMIT"]
    assert told(CALL, RETURN, *idle * 9, *busy)[2:] == ["w#1 BEGIN", f"{POLL} +8", "w#1 COMMIT", *busy]


@pytest.mark.parametrize(("is_of_programs", "lines"), [(True, 16), (False, OUTLINE_MAX + 3)])
def test_fault_amid_chatter_is_kept_and_the_missing_lines_are_counted(is_of_programs, lines):
    chatter = [f"prints: {n}" for n in range(200)]
    story = story_of([CALL, *chatter, FAULT, *chatter], is_of_programs=is_of_programs)
    *shown, last = outline(story, "ask")
    assert (len(shown), sum(FAULT in line for line in shown)) == (lines, 1)
    assert last == f"{402 - (lines - 2)} lines are left out. To see all lines, ask"
    assert len([*outline(story_of([CALL], is_of_programs=is_of_programs), "ask")]) == 1


def test_explanation_can_keep_more_faults_than_its_limit():
    story = story_of([FAULT] * 50, is_of_programs=False)
    story.violation("mine", "wrong", ())
    assert sum(FAULT in line for line in explain(story, all_faults=True)) == 50
