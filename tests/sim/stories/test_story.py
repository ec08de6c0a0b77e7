"""The story of a run: it changes nothing, and every event knows what caused it."""

from collections.abc import Iterator
from dataclasses import replace
from functools import partial

import pytest

from quorker_core.raft.state import RaftState
from quorker_sim.cases.case import Case
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.cases.report import RunReport
from quorker_sim.cluster.cases.variants import obstacle
from quorker_sim.cluster.generators.cases import Profile
from quorker_sim.runner.any_case import run_case
from quorker_sim.sans_io.links import Network
from quorker_sim.sans_io.recording import inbox_for
from quorker_sim.stories.events import NEMESIS, EventKind, StoryEvent
from quorker_sim.stories.story import Story, line_of
from quorker_sim.stories.trace import Trace
from quorker_sim.workloads.bare_raft.run import Cluster
from quorker_sim.workloads.profiles import CHURN, LONG, LONG_JOBS, SHORT, expand
from quorker_sim.world.kernel import SimKernel
from quorker_sim.world.units import MS
from tests.support.changed_cases import changed

pytestmark = pytest.mark.slow

RUNS = [(SHORT, 40), (SHORT, 41), (CHURN, 4), (LONG_JOBS, 3), (LONG_JOBS, 11)]


def told(case: Case) -> tuple[Story, RunReport]:
    story = Story()
    return story, run_case(case, story=story)


def suffering(*plan: Fault, profile: Profile = LONG_JOBS, seed: int = 0) -> Case:
    """Return a run of three members and their clients with only these faults, on a perfect
    network."""
    case = expand(seed, replace(profile, sizes=(3,)))
    network = replace(case.network, loss_ppm=0, duplicate_ppm=0, late_ppm=0)
    return changed(case, plan=plan, traps=(), network=network, dead_in_calm=0)


def of_kind(story: Story, kind: EventKind) -> list[StoryEvent]:
    return [event for event in story.events if event.kind is kind]


def causes(story: Story, event: StoryEvent) -> list[StoryEvent]:
    return [story[number] for number in event.causes]


def past(story: Story, event: StoryEvent) -> Iterator[StoryEvent]:
    """Everything that `event` follows from, each once."""
    seen: set[int] = set()
    open_ends = list(causes(story, event))
    while open_ends:
        cause = open_ends.pop()
        if cause.number not in seen:
            seen.add(cause.number)
            yield cause
            open_ends.extend(causes(story, cause))


@pytest.fixture(scope="module")
def stories() -> list[Story]:
    return [told(expand(seed, profile))[0] for profile, seed in RUNS]


@pytest.mark.parametrize(
    ("profile", "seed"), [*RUNS, (LONG, 1)], ids=lambda each: getattr(each, "name", None)
)
def test_recording_the_events_does_not_change_the_run(profile: Profile, seed: int) -> None:
    story, report = told(expand(seed, profile))
    plain = run_case(expand(seed, profile))
    assert (report.digest, report.events) == (plain.digest, plain.events)
    assert len(story.events) > 100


def test_recording_changes_nothing_when_messages_are_late() -> None:
    """Steady steps begin after the last late message, so a recorded run must wait for it, too."""
    for seed in (1, 2, 8):
        case = expand(seed)
        network = replace(case.network, late_ppm=300_000, late_max_ns=500 * MS)
        case = changed(case, network=network, steady=True)
        assert obstacle(case) == ""
        assert told(case)[1].digest == run_case(case).digest


def test_repeated_run_records_the_same_events() -> None:
    assert told(expand(3, LONG_JOBS))[0].events == told(expand(3, LONG_JOBS))[0].events


def test_trace_lines_match_the_recorded_events() -> None:
    lines: list[str] = []
    story = Story()
    run_case(expand(3, LONG_JOBS), lines.append, story=story)
    # A line is printed at once, when it is not yet known that its fault will end early.
    assert lines == [
        line_of(replace(each, text=each.details.get("planned", each.text))) for each in story.events
    ]


def test_events_are_numbered_and_their_causes_are_earlier_events(stories: list[Story]) -> None:
    for story in stories:
        assert [event.number for event in story.events] == list(range(1, len(story.events) + 1))
        for event in story.events:
            assert all(
                cause.number < event.number and cause.at_ns <= event.at_ns for cause in causes(story, event)
            )


def test_every_delivery_is_caused_by_its_sending(stories: list[Story]) -> None:
    deliveries = [(story, event) for story in stories for event in of_kind(story, EventKind.DELIVER)]
    assert len(deliveries) > 1000
    for story, event in deliveries:
        sent = story[int(str(event.details["sent"]))]
        assert sent.number in event.causes
        assert (sent.kind, sent.details["to"]) == (EventKind.SEND, event.lane)
        assert "lost" not in sent.details
        assert sent.details["message"] == event.details["message"]


def test_message_that_waited_for_a_write_has_that_write_as_its_cause(stories: list[Story]) -> None:
    """Votes and acknowledgements leave only after a durable write."""
    for story in stories:
        for event in of_kind(story, EventKind.DURABLE):
            (issued,) = causes(story, event)
            assert (issued.kind, issued.lane, issued.details["seq"]) == (
                EventKind.PERSIST,
                event.lane,
                event.details["seq"],
            )
        votes = [event for event in of_kind(story, EventKind.SEND) if event.text.endswith(": votes for you")]
        assert votes or {event.lane for event in story.events} & {"n1", "n2"} == {"n1"}
        for vote in votes:
            assert {cause.kind for cause in causes(story, vote)} == {EventKind.DURABLE}


def test_election_is_caused_by_votes(stories: list[Story]) -> None:
    for story in stories:
        for event in of_kind(story, EventKind.ROLE):
            if event.details["role"] == "leader":
                kinds = {each.kind for each in past(story, event)}
                assert EventKind.DURABLE in kinds  # at least the write of its own vote
                assert EventKind.TIMER in kinds or EventKind.OPERATION in kinds or EventKind.FAULT in kinds


def test_reply_is_caused_by_its_request(stories: list[Story]) -> None:
    for story in stories:
        for event in of_kind(story, EventKind.SEND):
            if event.details["message"] == "reply":
                assert any(
                    (each.lane, each.kind, each.details["message"])
                    == (event.details["to"], EventKind.SEND, "request")
                    for each in causes(story, event)
                    if each.kind is EventKind.SEND
                )


def test_crash_has_its_fault_as_cause_and_the_restart_has_the_crash() -> None:
    plan = (Fault(300 * MS, FaultKind.CRASH, 40 * MS, Target.LEADER, 1),)
    story, _ = told(suffering(*plan))
    (fault,) = of_kind(story, EventKind.FAULT)
    crash = next(event for event in of_kind(story, EventKind.CRASH) if event.lane.startswith("n"))
    assert (fault.lane, crash.causes) == (NEMESIS, (fault.number,))
    restart = next(event for event in of_kind(story, EventKind.START) if event.number > crash.number)
    assert crash.number in restart.causes
    assert {cause.kind for cause in causes(story, restart)} == {EventKind.CRASH, EventKind.DURABLE}
    assert restart.at_ns == crash.at_ns + 40 * MS


def test_lost_message_has_the_fault_that_cut_its_link_as_a_cause() -> None:
    plan = (Fault(300 * MS, FaultKind.ISOLATE, 200 * MS, Target.LEADER, 1),)
    story, _ = told(suffering(*plan))
    (fault,) = of_kind(story, EventKind.FAULT)
    (end,) = of_kind(story, EventKind.FAULT_END)
    assert end.details["began"] == fault.number
    assert end.at_ns == fault.at_ns + 200 * MS
    lost = [event for event in of_kind(story, EventKind.SEND) if "lost" in event.details]
    assert lost
    for event in lost:
        assert event.details["lost"] == "the link is cut"
        assert fault.number in event.causes
        assert fault.at_ns <= event.at_ns <= end.at_ns


def test_delivery_of_a_held_message_is_caused_by_its_release() -> None:
    plan = (Fault(300 * MS, FaultKind.CLOG, 50 * MS, Target.LEADER, 1),)
    story, _ = told(suffering(*plan))
    (end,) = of_kind(story, EventKind.FAULT_END)
    held = [event for event in of_kind(story, EventKind.DELIVER) if end.number in event.causes]
    assert held
    for event in held:
        assert story[int(str(event.details["sent"]))].at_ns <= end.at_ns <= event.at_ns


def test_frozen_process_handles_no_messages_until_it_resumes() -> None:
    plan = (Fault(300 * MS, FaultKind.PAUSE, 60 * MS, Target.LEADER, 1),)
    story, _ = told(suffering(*plan))
    pause = next(event for event in of_kind(story, EventKind.PAUSE) if event.lane.startswith("n"))
    resume = next(event for event in of_kind(story, EventKind.RESUME) if event.lane == pause.lane)
    acts = [
        event
        for event in story.events
        if event.lane == pause.lane and pause.at_ns < event.at_ns < resume.at_ns
    ]
    assert {event.kind for event in acts} <= {EventKind.DELIVER}
    assert resume.at_ns == pause.at_ns + 60 * MS


def test_responses_of_a_slow_node_are_caused_by_deliveries_and_writes() -> None:
    """A slow node is paused and resumed without events."""
    plan = (Fault(300 * MS, FaultKind.SLOW_NODE, 300 * MS, Target.FOLLOWER, 1, amount=900),)
    story, _ = told(suffering(*plan))
    (fault,) = of_kind(story, EventKind.FAULT)
    (end,) = of_kind(story, EventKind.FAULT_END)
    slow = f"n{fault.details['node']}"
    said = [
        event
        for event in of_kind(story, EventKind.SEND)
        if event.lane == slow and fault.at_ns < event.at_ns < end.at_ns and "Response" in event.text
    ]
    assert said
    for event in said:
        assert {cause.kind for cause in causes(story, event)} <= {EventKind.DELIVER, EventKind.DURABLE}
    assert len(of_kind(story, EventKind.RESUME)) <= 2


def test_every_lease_or_lock_that_a_client_releases_was_held_before() -> None:
    story, _ = told(expand(3, LONG_JOBS))
    held: set[tuple[str, object, object]] = set()
    for event in story.events:
        name = (event.lane, event.details.get("what"), event.details.get("token"))
        if event.kind is EventKind.HOLD:
            held.add(name)
        elif event.kind is EventKind.LET_GO:
            held.remove(name)
    assert of_kind(story, EventKind.LET_GO)


def test_sent_grant_is_caused_by_the_stores_decision_to_grant_the_job(stories: list[Story]) -> None:
    """The first member that applies an entry records its decisions for all."""
    late = 0
    for story in stories:
        decisions = {
            each.text.split()[-1]: each
            for each in of_kind(story, EventKind.DECISION)
            if "is leased to" in each.text
        }
        for event in [event for event in of_kind(story, EventKind.SEND) if is_grant(event)][:40]:
            decided = decisions[event.text.split()[-1]]
            if decided.number < event.number and story[event.causes[0]].kind is EventKind.APPLY:
                assert decided in past(story, event)
                late += story[decided.causes[0]].lane != event.lane
    assert late > 0


def is_grant(event: StoryEvent) -> bool:
    return (
        event.details["message"] == "notice"
        and "job " in event.text
        and " is yours with token " in event.text
    )


def test_client_operations_have_no_cause(stories: list[Story]) -> None:
    for story in stories:
        operations = of_kind(story, EventKind.OPERATION)
        assert operations
        assert all(event.causes == () for event in operations)


def test_what_waited_for_a_frozen_process_is_caused_by_its_delivery_and_only_for_that_process() -> None:
    story = Story()
    member, client = inbox_for(story, is_batch=True), inbox_for(story)
    for inbox, lane in ((client, "c1"), (member, "n1")):
        story.enter("n2", EventKind.SEND, f"-> {lane} question")
        inbox.append(partial(story.begin, lane, EventKind.DELIVER, "<- n2 question"))
        inbox.pop()()
    story.acts_on_what_it_took()
    answer = story[story.add("n1", EventKind.SEND, "-> n2 answer")]
    assert [(cause.lane, cause.kind) for cause in causes(story, answer)] == [("n1", EventKind.DELIVER)]


def test_timer_that_has_no_effect_is_not_recorded_as_an_event() -> None:
    story = Story()
    story.timer("n1", "its timer goes off")
    story.enter("n1", EventKind.OPERATION, "is asked")
    story.timer("n1", "its timer goes off")
    acts = story.within(lambda: story.add("n1", EventKind.NOTE, "acts"))
    story.add("n1", EventKind.NOTE, "campaigns")
    acts()
    assert [(event.kind, event.causes) for event in story.events] == [
        (EventKind.OPERATION, ()),
        (EventKind.TIMER, (1,)),
        (EventKind.NOTE, (2,)),
        (EventKind.NOTE, (1,)),
    ]


def test_violation_at_a_finished_write_is_attributed_to_the_member_not_its_disk() -> None:
    story = Story()
    story.persist(1, 1, "write 1")
    story.durable(1, 1)
    assert story[story.violation("an oracle", "n1 does it", ["n1"])].lane == "n1"


def test_violation_is_the_last_recorded_event(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(RaftState, "hold", RaftState.send)
    for seed in range(50):
        story, report = told(expand(seed))
        if report.violation is not None:
            break
    else:
        pytest.fail("a planted bug was not found")
    last = story.events[-1]
    assert last.kind is EventKind.VIOLATION
    assert last.text == f"breaks D1: {report.violation.detail}"
    assert report.violation.detail.startswith(last.lane)
    assert run_case(expand(seed)).digest == report.digest


def test_run_that_records_no_events_uses_the_plain_kernel_and_network() -> None:
    """A run without a story pays nothing for recording."""
    world = Cluster(expand(40), Trace()).world
    assert (type(world.kernel), type(world.network)) == (SimKernel, Network)
    node = Cluster(expand(40), Trace()).nodes[1]
    assert type(node.inbox) is list


def test_finished_write_is_a_cause_of_only_the_first_message_sent_after_it() -> None:
    story = Story()
    story.persist(1, 1, "write 1")
    story.durable(1, 1)
    story.notified_durable(1)
    asked = story.enter("n1", EventKind.OPERATION, "is asked")
    story.add("n1", EventKind.SEND, "-> n2 answer", to="n2")
    story.add("n1", EventKind.SEND, "-> n3 answer", to="n3")
    assert [event.causes for event in story.events] == [(), (1,), (), (asked, 2), (asked,)]
