"""The controls of a notebook repeat a run with their values."""

import html
from dataclasses import replace
from types import SimpleNamespace

import pytest

from quorker_core.errors import InvalidInput
from quorker_sim import Run, run
from quorker_sim.cases.scenario import parse
from quorker_sim.stories.diagram import read_story

pytestmark = pytest.mark.slow

CRASH = """
name = '"><b>crash'
chaos = "300ms"
plan = [{ at = "150ms", kind = "crash", target = "leader", for = "50ms" }]
"""


@pytest.fixture
def widgets():
    from quorker_sim.experiments import widgets  # slow to import, so not during the collection

    return widgets


@pytest.fixture
def crash():
    return run(parse(CRASH))


def test_changing_a_control_runs_the_case_again_with_the_new_value(widgets, crash):
    plotted, drawn = [], SimpleNamespace(png=lambda: b"picture")
    panel, verdict, picture = widgets.explore(
        crash, lambda shown: plotted.append(shown.case) or drawn
    ).children
    for control, value in zip(panel.children, (7, 80, 15, "pause", "follower", 100, 20), strict=True):
        control.value = value
    case, (fault,) = plotted[-1], plotted[-1].plan
    assert (case.seed, case.raft.election_ms, case.raft.heartbeat_ms) == (7, 80, 15)
    assert (fault.kind, fault.target, fault.at_ns, fault.for_ns) == ("pause", "follower", 100e6, 20e6)

    controls = {control.description: control for control in panel.children}
    for kind in widgets.FAULTS:
        controls["Fault"].value = kind
        assert (plotted[-1].plan[0].kind, verdict.value) == (kind, "All guarantees hold.")
    controls["Heartbeat, ms"].value = 100
    assert "heartbeat" in verdict.value
    assert not picture.value


def test_scenario_with_jobs_has_controls_for_the_lease_and_its_holder(widgets):
    plan = [{"kind": "client-pause", "target": "holder", "at": "400ms", "for": "1.2s"}]
    jobs = {"clients": 2, "colocated": 0, "work": "1.5s", "reliable": True}
    frozen = run({"jobs": jobs, "ops": [{"kind": "enqueue", "node": 1, "at": "300ms"}], "plan": plan})
    plotted, drawn = [], SimpleNamespace(png=lambda: b"picture")
    widgets.explore(frozen, lambda shown: plotted.append(shown.check()) or drawn, lease_ms=3_000)
    assert plotted[0].case.plan == frozen.case.plan
    assert (len(frozen.leases()), len(plotted[0].leases())) == (2, 1)


def test_explore_starts_with_the_given_values_and_says_why_a_picture_is_missing(widgets, crash):
    panel, verdict, picture = widgets.explore(crash, Run.plot_lease, fault="pause", for_ms=7).children
    assert [control.value for control in panel.children][3:] == ["pause", "leader", 150, 7]
    assert "no worker got a job" in verdict.value
    assert not picture.value


@pytest.mark.parametrize(
    ("start", "message"),
    [
        ({"speed": 1}, "no control 'speed'"),
        ({"seed": 101}, "from 0 to 100"),
        ({"fault": "moth"}, "one of crash"),
    ],
)
def test_explore_refuses_a_start_that_its_controls_cannot_show(widgets, crash, start, message):
    with pytest.raises(InvalidInput, match=message):
        widgets.explore(crash, **start)


def test_explore_widget_refuses_a_run_without_a_fault(widgets, crash):
    with pytest.raises(InvalidInput, match="has no fault"):
        widgets.explore(run(replace(crash.case, plan=())))


def test_timeline_widget_embeds_all_events_of_the_run_in_one_iframe(widgets, crash):
    frame = widgets.Timeline(crash)._repr_html_()
    assert frame.count("<") == 2
    assert len(read_story(html.unescape(frame).encode()).events) == len(crash.events)


def test_controls_of_the_real_stack_offer_what_a_real_cluster_accepts(widgets):
    plan = [{"kind": "pause", "at": "100ms", "for": "100ms"}]
    real = run({"real": True, "timing": "default", "voters": 1, "jobs": {"clients": 1}, "plan": plan})
    told, drawn = [], SimpleNamespace(png=lambda: b"picture")
    widgets.explore(real, lambda shown: told.append(shown.tell()) or drawn, election_ms=2_000, lease_ms=5_000)
    assert "election timeout of 2 s and a lease of 5 s" in told[0]
    with pytest.raises(InvalidInput, match="from 5000"):
        widgets.explore(real, lease_ms=4_000)
