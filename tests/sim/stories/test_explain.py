"""Explanations: the causal past of a violation, reduced and in plain words."""

import re

import pytest

from quorker_core.jobs.commands.catalogue import KeepAlive
from quorker_core.packing import packb
from quorker_core.raft.state import RaftState
from quorker_sim.cluster.stories.words import format_group, line_message
from quorker_sim.runner.any_case import run_case
from quorker_sim.stories.ending import end_story
from quorker_sim.stories.events import LOG, RUN, EventKind, Message
from quorker_sim.stories.explain import (
    NothingToExplain,
    causal_past,
    chosen,
    direct_past,
    explain,
    violation_of,
)
from quorker_sim.stories.foreign_text import JOB, recognized
from quorker_sim.stories.story import Story
from quorker_sim.stories.violation_subjects import events_about
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.verification.mutants.hunt import hunt
from quorker_sim.verification.mutants.mutant import planted
from quorker_sim.workloads.profiles import expand
from quorker_sim.world.text import job_id, lock
from quorker_sim.world.violation import Violation
from tests.support.plain_words import assert_plain


def small() -> Story:
    """n1 asks n2, which writes before it answers. n3 only sends to itself."""
    story = Story()
    asked = story.enter("n1", EventKind.OPERATION, "is asked")
    sent = story.begin("n1", EventKind.SEND, "-> n2 question", to="n2")
    story.enter("n3", EventKind.NOTE, "hums")
    story.cause = sent
    story.begin("n2", EventKind.DELIVER, "<- n1 question", sent=sent)
    story.persist(2, 1, "write 1")
    story.durable(2, 1)
    answered = story.begin("n2", EventKind.SEND, "-> n1 answer", to="n1")
    assert (asked, sent, answered) == (1, 2, 7)
    return story


def broken_run() -> Story:
    """The first of a few seeds that finds the planted bug."""
    for seed in range(50):
        story = Story()
        if run_case(expand(seed), story=story).violation is not None:
            return story
    raise AssertionError("the planted bug was not found")


@pytest.fixture
def broken(monkeypatch: pytest.MonkeyPatch) -> Story:
    monkeypatch.setattr(RaftState, "hold", RaftState.send)
    return broken_run()


def test_causal_past_of_an_event_lists_all_events_that_could_have_influenced_it() -> None:
    story = small()
    assert causal_past(story, 7) == [1, 2, 4, 5, 6, 7]
    assert causal_past(story, 3) == [3]


def test_causal_past_of_a_process_ends_at_its_start() -> None:
    story = Story()
    story.enter("n1", EventKind.NOTE, "remembers")
    story.cause = 0
    story.add("n1", EventKind.NOTE, "acts")
    assert causal_past(story, 2) == [1, 2]
    assert direct_past(story, 2) == [2]
    story.crashed("n1", "crashes")
    story.cause = 0
    story.started("n1", "starts")
    assert causal_past(story, 4) == [1, 2, 3, 4]  # it restarts because it crashed
    story.enter("n1", EventKind.START, "starts elsewhere")
    assert causal_past(story, 5) == [5]


def add_noise(story: Story, count: int) -> None:
    for _ in range(count):
        story.cause = 0
        story.add("n1", EventKind.SEND, "-> n2 noise", to="n2")
    story.cause = 0


def test_shortened_explanation_keeps_rare_events_and_direct_causes() -> None:
    story = Story()
    story.enter("n1", EventKind.CRASH, "crashes long ago")
    add_noise(story, 500)
    last = story.add("n1", EventKind.VIOLATION, "breaks it", (490, 495))
    assert chosen(story, last, 10) == ([1, 490, 495, last], 502)


def test_explanation_keeps_later_events_of_the_same_job() -> None:
    """Later decisions about other jobs are left out."""
    story = Story()
    started = story.enter("n1", EventKind.OPERATION, recognized("starts 000000000P002 by 1048577"))
    taken = story.enter("n1", EventKind.DECISION, recognized("000000000P002 is taken from 1048577"))
    for number in range(50):
        story.enter("n1", EventKind.DECISION, recognized(f"0000000{number:02}J003 is granted"))
    add_noise(story, 50)
    last = story.add("n1", EventKind.VIOLATION, "breaks fenced [T4]", (started,))
    assert {started, taken, last} <= set(chosen(story, last, 8)[0])


def test_violation_of_a_cluster_wide_guarantee_depends_on_all_events() -> None:
    story = small()
    story.cause = 0
    last = story.violation("liveness", "no recovery", ())
    assert story[last].lane == RUN
    assert causal_past(story, last) == list(range(1, last + 1))


def test_explanation_of_a_violation_lists_its_causes_in_order(broken: Story) -> None:
    lines = list(explain(broken))
    last = violation_of(broken)
    assert lines[0] == f"D1 is broken: {last.text.removeprefix('breaks D1: ')}."
    told = [int(line.split()[0].removeprefix("#")) for line in lines[3:] if line.startswith("#")]
    assert told == sorted(told)
    assert told[-1] == last.number
    assert len(told) <= 200
    assert set(last.causes) <= set(told)


def test_explanation_keeps_its_limit_and_says_how_many_events_it_shows(broken: Story) -> None:
    lines = list(explain(broken, limit=3))
    assert sum(line.startswith("#") for line in lines) == 3
    assert any(line.startswith("3 of the ") for line in lines)


def explained(bug: str) -> tuple[str, list[str]]:
    """Return the explanation of the first run that shows a planted bug, and its key events."""
    mutant, story = MUTANTS[bug], Story()
    case = hunt(mutant).report.case
    with planted(mutant):
        run_case(case, story=story)
    text = "\n".join(explain(story))
    assert_plain(text)
    assert "in production, " in text
    return text, re.findall(r"^#\d+ +\* +[\d.]+ ms  (\w+ +.*)", text, re.MULTILINE)


@pytest.mark.slow
def test_explanation_of_a_double_vote_has_both_votes() -> None:
    text, keys = explained("several-votes-per-term")
    voter, first, second, term = re.match(
        r"D1 is broken: (n\d) votes for (n\d) and then for (n\d) in term (\d+)", text
    ).groups()
    assert any(
        re.match(f"{voter} +-> {first} VoteResponse of term {term}: votes for you", key) for key in keys
    )
    for candidate in (first, second):
        assert any(re.match(f"d{voter[1:]} +write .*term {term}, vote for {candidate}", key) for key in keys)


@pytest.mark.slow
def test_explanation_of_a_lost_entry_shows_how_it_was_written_and_committed() -> None:
    text, keys = explained("vote-for-any-log")
    assert re.match(r"D1 is broken: n\d leads term \d+ without the committed entry", text)
    for step in ("write ", "has it to", "commits to", "votes for you", "becomes leader"):
        assert any(step in key for key in keys), step
    assert "The logs at that moment" in text


@pytest.mark.slow
def test_explanation_of_a_stale_report_blames_the_store_and_shows_the_lease() -> None:
    text, keys = explained("stale-reports-are-accepted")
    assert text.startswith("T4 is broken: the store ")
    token = re.search(r"with token (\S+)", text)[1]
    assert any("is leased to" in key and token in key for key in keys)
    assert len({*JOB.findall(text)}) == 1


@pytest.mark.slow
def test_explanation_of_an_exceeded_limit_shows_the_other_jobs_of_the_key() -> None:
    _, keys = explained("limits-are-off-by-one")
    assert len({key.split()[1] for key in keys if "is leased to" in key}) > 1


@pytest.mark.slow
def test_explanation_of_lost_data_shows_what_the_crash_took() -> None:
    _, keys = explained("fsync-skipped")
    assert any("writes that had no fsync" in key for key in keys)


@pytest.mark.parametrize(
    ("violation", "culprit"),
    [
        (Violation("mine.py:3", "n1 lost 1"), "n1"),
        (Violation("replicas are equal [C5]", "the store of n3 differs at 7"), "n3"),
        (Violation("liveness", "no recovery: n1 is down"), RUN),
        (Violation("fenced [T4]", "a wrong reply", blames=LOG), LOG),
        (Violation("exception", "KeyError: 1"), "n2"),
    ],
)
def test_violation_blames_its_subject_and_not_whoever_acts_at_that_moment(violation, culprit) -> None:
    story = small()
    end_story(story, violation)
    assert violation_of(story).lane == culprit
    assert_plain("\n".join(explain(story)))


@pytest.mark.parametrize(("blames", "keys"), [("n1", [2, 3]), ("n2", [4, 5, 6]), (RUN, [2, 3, 4, 5, 6])])
def test_key_events_of_a_protocol_are_the_last_steps_of_the_blamed_hosts(blames, keys) -> None:
    story = Story()
    story.enter("n1", EventKind.DELIVER, "<- c1 hello")
    story.enter("n1", EventKind.DELIVER, "<- c1 begin")
    story.add("n1", EventKind.SEND, "-> n2 prepare", to="n2")
    story.enter("n2", EventKind.DELIVER, "<- n1 prepare")
    story.enter("n2", EventKind.TIMER, "its timer goes off")
    story.add("n2", EventKind.PERSIST, "create aborted")
    for _ in range(5):
        story.enter("n2", EventKind.DELIVER, "<- n1 alive")
    assert events_about(story, story.violation("mine.py:3", "committed and aborted", (), blames)) == keys


def test_forgotten_vote_is_a_key_event_although_another_term_is_named_first() -> None:
    story = Story()
    voted = story.enter("n2", EventKind.SEND, "-> n1 votes for you", to="n1", term=2, votes_for=1)
    last = story.violation(
        "durability", recognized("n2 restarts in term 1, but has voted in term 2"), (), "n2"
    )
    assert events_about(story, last) == [voted]


def test_spare_lines_show_the_messages_of_a_protocol_but_not_its_heartbeats() -> None:
    story = Story()
    add_noise(story, 50)
    asked = story.enter("n1", EventKind.SEND, "-> n2 prepare", to="n2")
    add_noise(story, 50)
    last = story.violation("mine.py:3", "committed and aborted", ())
    assert chosen(story, last, 10)[0] == [asked, last]


@pytest.mark.parametrize(
    ("number", "limit", "why"),
    [
        (None, 200, "this run broke no guarantee"),
        (8, 200, "there is no event 8: this run has events 1 to 7"),
        (0, 200, "there is no event 0"),
        (7, 0, "the limit is 0 events"),
    ],
)
def test_explain_raises_with_a_reason_if_there_is_nothing_to_explain(
    number: int | None, limit: int, why: str
) -> None:
    with pytest.raises(NothingToExplain, match=why):
        list(explain(small(), number, limit))


def reply(seq):
    return line_message("c1", "on_reply", (1048577, seq, [0, None]))[0].words


def request(*seqs):
    return format_group(packb([1048577, 0, [[seq, [KeepAlive.OP]] for seq in seqs]]))


@pytest.mark.parametrize(
    ("named", "asked", "other"),
    [
        (job_id("000000000P002"), job_id("000000000P002"), job_id("000000000P003")),
        (lock("resource 1"), lock("resource 1"), lock("resource 10")),
        (recognized("reply to call 7 of session 1048577"), request(6, 7), request(70)),
        (recognized("reply to call 7 of session 1048577"), reply(7), reply(17)),
        ("the order 'a-7' is lost", "ships 'a-7'", "ships 'a-70'"),
    ],
)
def test_explanation_shows_the_events_of_the_job_lock_or_command_in_the_violation(
    named: str, asked: str, other: str
) -> None:
    story = Story()
    sent = story.enter("c1", EventKind.SEND, Message("n1", asked))
    for _ in range(100):
        last = story.enter("c1", EventKind.OPERATION, asked)
    for _ in range(100):
        story.enter("c1", EventKind.OPERATION, other)
    shown, _ = chosen(story, story.violation("applied once [C2]", named, ["c1"]), 20)
    assert {sent, last} <= {*shown}
    assert len(shown) == 20


def test_assertion_of_several_lines_is_told_in_full_once_and_keeps_its_row_in_one_line():
    story = small()
    story.violation("News", "a value is lost\nassert not ['news-10']", ["n2"])
    lines = "\n".join(explain(story)).splitlines()
    assert lines[1] == "assert not ['news-10']"
    assert re.fullmatch(r"#8 .* a value is lost +\(after #\d\)", lines[-1])
