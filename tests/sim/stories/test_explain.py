"""Explanations: the causal past of a violation, reduced and in plain words."""

from __future__ import annotations

import pytest

from quorker_core.raft.state import RaftState
from quorker_sim.cases.expansion import expand
from quorker_sim.runs.cluster import run_case
from quorker_sim.stories.explain import (
    RARE,
    NothingToExplain,
    causal_past,
    chosen,
    direct_past,
    explain,
    violation_of,
)
from quorker_sim.stories.story import RUN, EventKind, Story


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
    started = story.enter("n1", EventKind.OPERATION, "starts 000000000P002 by 1048577")
    taken = story.enter("n1", EventKind.DECISION, "000000000P002 is taken from 1048577")
    for number in range(50):
        story.enter("n1", EventKind.DECISION, f"0000000{number:02}J003 is granted")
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
    assert lines[0] == f"{last.lane} {last.text}"
    told = [int(line.split()[0].removeprefix("#")) for line in lines[3:] if line.startswith("#")]
    assert told == sorted(told)
    assert told[-1] == last.number
    assert len(told) <= 200
    assert set(told) <= set(causal_past(broken, last.number))


def test_omitted_events_are_counted(broken: Story) -> None:
    last = violation_of(broken)
    past = causal_past(broken, last.number)
    lines = list(explain(broken, limit=5))
    left_out = sum(int(line.split()[1]) for line in lines[3:] if "…" in line)
    shown = [line for line in lines[3:] if line.startswith("#")]
    assert len(shown) == 5
    assert left_out + len(shown) == len(past)


def test_explanation_of_a_whole_run_keeps_rare_events(broken: Story) -> None:
    last = violation_of(broken)
    rare = [each for each in causal_past(broken, last.number) if broken[each].kind in RARE]
    shown, _ = chosen(broken, last.number, 200)
    assert set(rare[-50:]) <= set(shown)


@pytest.mark.parametrize(
    ("number", "limit", "why"),
    [
        (None, 200, "this run broke no promise"),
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


@pytest.mark.parametrize(
    ("named", "asked", "other"),
    [
        ("000000000P002", "000000000P002", "000000000P003"),
        ("c1 holds lock resource 1", "resource 1", "resource 10"),
        (
            "reply to 7 of session 1048577",
            "session 1048577: KeepAlive 6, DeleteJob 7",
            "session 1048577: DeleteJob 70",
        ),
        ("reply to 7 of session 1048577", "done to 7 of session 1048577", "done to 17 of session 1048577"),
    ],
)
def test_explanation_shows_the_events_of_the_job_lock_or_command_in_the_violation(
    named: str, asked: str, other: str
) -> None:
    story = Story()
    sent = story.enter("c1", EventKind.SEND, f"-> n1 {asked}")
    for _ in range(100):
        last = story.enter("c1", EventKind.OPERATION, asked)
    for _ in range(100):
        story.enter("c1", EventKind.OPERATION, other)
    shown, _ = chosen(story, story.violation("applied once [C2]", named, ["c1"]), 20)
    assert {sent, last} <= {*shown}
    assert len(shown) == 20
