"""Which events share a line of a story, and which arrivals get one."""

import re

import pytest

from quorker_sim.stories.arrivals import LATE_NS
from quorker_sim.stories.events import EventKind, FileChange, Message
from quorker_sim.stories.explain import explain
from quorker_sim.stories.outline import outline
from quorker_sim.stories.story import Story

K = EventKind


def texts(lines):
    return re.findall(r" ms  \w+ +(.*?)(?:   \(after .*)?$", "\n".join(lines), re.MULTILINE)


def told(story):
    """Return the lines of a program's story, which both of its forms must agree on."""
    story.follow(0)
    story.violation("mine", "wrong", ())
    short = texts(outline(story))[:-1]
    assert [line for line in texts(explain(story)) if line in short] == short
    return short


WRITE = ("db", K.PERSIST, FileChange("writes 'a to b' to log", "log", "writes 'a to b' to log, and syncs it"))
SYNC = ("db", K.DURABLE, FileChange("syncs log", "log"))


def program(*events):
    story = Story()
    for event in events:
        story.enter(*event, outlined=1)
    return story


def test_write_shares_a_line_with_its_sync():
    assert told(program(WRITE, SYNC)) == ["writes 'a to b' to log, and syncs it"]


@pytest.mark.parametrize(
    "events",
    [
        [WRITE, ("db", K.DURABLE, FileChange("syncs index", "index"))],
        [WRITE, ("web", *SYNC[1:])],
        [WRITE, ("db", K.SEND, Message("c1", "'ok'")), SYNC],
        [WRITE, ("db", K.CRASH, "crashes"), SYNC],
        [("db", K.PERSIST, "renames new to log"), SYNC],
    ],
)
def test_sync_that_does_not_cover_the_last_event_keeps_its_line(events):
    assert told(program(*events)) == [getattr(what, "text", what) for _, _, what in events]


@pytest.mark.parametrize(
    ("order", "delay_ns", "details", "shown"),
    [
        ("abc", LATE_NS - 1, {}, []),
        ("acb", 0, {}, ["<- c1 c", "<- c1 b"]),
        ("b", 0, {}, []),
        ("a", LATE_NS, {}, ["<- c1 a, sent 50 ms ago"]),
        ("a", 10**6, {"held": 1}, ["<- c1 a, sent 1 ms ago"]),
    ],
)
def test_arrival_is_shown_if_it_is_late_or_out_of_order(order, delay_ns, details, shown):
    story = Story()
    sent = {
        each: story.enter("c1", K.SEND, f"-> db {each}", to="db", outlined=1, **details) for each in "abc"
    }
    story.now = lambda: delay_ns
    for each in order:
        story.enter("db", K.DELIVER, f"<- c1 {each}", sent=sent[each])
    assert told(story)[3:] == shown


def protocol():
    story = Story()
    story.started("n1", "starts")
    return story


def handle(story, message, answer, *, writes=False, lane="n1"):
    story.enter(lane, K.DELIVER, f"<- n2 {message}")
    if writes:
        story.add(lane, K.PERSIST, FileChange("pwrite state", "state", "writes and syncs state"))
        story.add(lane, K.DURABLE, FileChange("fdatasync state", "state"))
    story.add(lane, K.SEND, Message("n2", answer), to="n2")


def explained(story, limit=40):
    story.follow(0)
    story.violation("mine", "wrong", ())
    return texts(explain(story, limit=limit))


def test_input_of_a_host_shares_a_line_with_its_response():
    story = protocol()
    handle(story, "prepare", "promise", writes=True)
    story.add("n1", K.SEND, Message("n3", "promise", fate="the link is cut"), to="n3", lost="the link is cut")
    assert explained(story)[1] == "<- n2 prepare; writes and syncs state; -> n2, n3 (lost) promise"
    assert texts(explain(story, 4))[1:] == ["<- n2 prepare; pwrite state", "fdatasync state"]


def test_late_response_of_a_frozen_host_has_its_own_line():
    story = protocol()
    story.enter("n1", K.DELIVER, "<- n2 prepare")
    story.now = lambda: 1
    for to in ("n2", "n3"):
        story.add("n1", K.SEND, Message(to, "promise"), to=to)
    assert explained(story)[1:3] == ["<- n2 prepare", "-> n2, n3 promise"]


def test_long_response_continues_on_further_lines():
    story = protocol()
    for number in range(25):
        story.add("n1", K.SEND, Message("n2", str(number)), to="n2")
    assert [line.count("->") for line in explained(story)] == [9, 10, 6, 0]


@pytest.mark.parametrize("limit", [1, 2, 10, 40])
def test_explanation_of_a_protocol_keeps_its_limit_and_what_a_crashed_host_forgot(limit):
    story = protocol()
    handle(story, "prepare 2", "promise 2", writes=True)
    story.crashed("n1", "crashes")
    story.started("n1", "starts")
    for number in range(1, 100):
        handle(story, f"accept {number}", f"accepted {number}", writes=True)
    lines = explained(story, limit)
    assert len(lines) == limit
    assert limit < 10 or [line.split(";")[0] for line in lines[:3]] == [
        "<- n2 prepare 2",
        "crashes",
        "<- n2 accept 1",
    ]


def test_heartbeat_is_shown_only_when_it_changes():
    story = protocol()
    for commit in (0, 1):
        for _ in range(100):
            handle(story, "beat", f"commit {commit}")
    assert explained(story)[:-1] == ["<- n2 beat; -> n2 commit 0", "<- n2 beat; -> n2 commit 1"]


def test_violation_of_one_host_shows_the_calls_that_never_reached_it():
    story = protocol()
    story.enter("c1", K.OPERATION, "asks 'put' of n2", call="ask")
    story.follow(0)
    story.violation("mine", "lost", (), "n1")
    assert "asks 'put' of n2" in texts(explain(story))
