"""The sentences about members and the network are true, and come in the order of their causes."""

import re

import pytest

from quorker_sim import run
from quorker_sim.stories.events import EventKind
from tests.sim.cluster.files.test_deployments import file
from tests.sim.deployment.test_runs import at


def sentences(*lines, **cluster):
    return re.findall(r"\d ms  (.*)", run(file(*lines, **cluster)).tell())


def test_member_with_an_empty_disk_is_said_to_have_no_vote():
    lines = at(0.2, "lost-disk", member=3, for_="100ms"), at(0.25, "kill", member=1, for_="1s")
    story = run(file(*lines, workers=0, until="3s")).tell()
    empty = "300 ms  Member 3 has an empty disk, so it has no vote in this cluster until it has caught up."
    assert story.index(empty) < story.index("Member 3 has caught up, and votes again.")
    assert story.count("until it has caught up") == 1
    assert "no majority of the members was up and connected, not counting member 3 (no vote yet)." in story


def test_member_that_restarts_before_it_has_caught_up_is_said_to_have_no_vote():
    stalled = at(0.3, "slow-link", member=3, delay="50ms", for_="2s")
    lines = at(0.2, "lost-disk", member=3, for_="100ms"), stalled, at(1, "kill", member=3, for_="100ms")
    told = [each for each in sentences(*lines, workers=0, until="3s") if "caught up" in each]
    assert told[1:] == [
        "Member 3 may have forgotten something, so it does not vote until it has caught up.",
        "Member 3 has caught up, and votes again.",
    ]


def test_only_member_leads_before_it_commits():
    lines = at(0.1, "enqueue", delay="200ms"), at(0.2, "kill", member=1, for_="200ms")
    events = run(file(*lines, members=1)).story.events
    steps = [
        each.details.get("role", each.kind)
        for each in events
        if each.at_ns >= 400_000_000 and each.kind in (EventKind.ROLE, EventKind.COMMIT)
    ]
    assert steps.index("leader") < steps.index(EventKind.COMMIT)
    assert steps.count("leader") == 1


@pytest.mark.parametrize(
    ("other_side", "words"), [({"from": [3, 4]}, "members 3 and 4"), ({}, "all others")], ids=["some", "all"]
)
def test_end_of_a_partition_names_both_sides(other_side, words):
    partition = at(0.1, "partition", member=[1, 2], for_="100ms", **other_side)
    told = sentences(partition, members=4, workers=0)
    assert f"The network connects members 1 and 2 to {words} again." in told
