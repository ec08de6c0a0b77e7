"""The controls of a notebook repeat a run with their values."""

import html
from dataclasses import replace
from types import SimpleNamespace

import pytest

from quorker_core.errors import InvalidInput
from quorker_sim import Run, run
from quorker_sim.scenario_files.heading import Found
from quorker_sim.scenario_files.scenario import parse
from quorker_sim.stories.diagram import read_story

pytestmark = pytest.mark.slow

CRASH = """
name = '"><b>crash'
chaos = "300ms"
plan = [{ at = "150ms", kind = "crash", target = "leader", for = "50ms" }]
"""


FREEZE = """
seeds = { count = 3 }
cluster = { workers = 2 }
ops = [{ at = "1s", kind = "enqueue", work = "2s" }]
plan = [{ at = "2s", kind = "freeze", target = "holder", for = "1s" }]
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
    assert (case.seed, case.subject.raft.election_ms, case.subject.raft.heartbeat_ms) == (7, 80, 15)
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


@pytest.mark.parametrize("workers", [0, 1])
def test_cluster_has_controls_for_the_lease_and_its_holder_only_with_workers(widgets, workers):
    plan = [{"kind": "kill", "target": "leader", "at": "1s", "for": "1s"}]
    killed = run({"cluster": {"workers": workers}, "plan": plan})
    panel, verdict, _ = widgets.explore(killed, for_ms=500).children
    controls = {control.description: control for control in panel.children}
    assert ("Lease, ms" in controls) == ("holder" in controls["Fault strikes"].options) == bool(workers)
    assert verdict.value == "All guarantees hold."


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


def test_controls_of_the_stack_engine_offer_what_a_real_cluster_accepts(widgets):
    plan = [{"kind": "pause", "at": "100ms", "for": "100ms"}]
    real = run({"real": True, "timing": "default", "voters": 1, "jobs": {"clients": 1}, "plan": plan})
    told, drawn = [], SimpleNamespace(png=lambda: b"picture")
    widgets.explore(real, lambda shown: told.append(shown.tell()) or drawn, election_ms=2_000, lease_ms=5_000)
    assert "election timeout of 2 s and a lease of 5 s" in told[0]
    with pytest.raises(InvalidInput, match="from 5000"):
        widgets.explore(real, lease_ms=4_000)


@pytest.mark.parametrize("found", [Found(), Found("0.10.0")], ids=["handwritten", "saved"])
def test_sliders_warn_while_the_fault_strikes_nobody(widgets, found):
    frozen = run(replace(parse(FREEZE), found=found))
    panel, verdict, _ = widgets.explore(frozen, lambda _: SimpleNamespace(png=bytes), at_ms=500).children
    start = next(each for each in panel.children if each.description == "Fault starts at, ms")
    assert "the freeze at 500ms had no effect: no worker held a job" in verdict.value
    start.value = 2_000
    assert verdict.value == "All guarantees hold."
    start.value = 4_000
    assert "the freeze at 4s had no effect" in verdict.value


def test_original_run_gets_the_warning_too(widgets):
    early = run(FREEZE.replace('at = "2s"', 'at = "500ms"'))
    _, verdict, _ = widgets.explore(early, lambda _: SimpleNamespace(png=bytes)).children
    assert "had no effect" in verdict.value


def test_picture_of_a_lease_draws_every_fault_of_the_menu(widgets):
    drawn = []

    def plot(shown):
        (axes,) = shown.plot_lease().figure.axes
        drawn[:] = [each.get_text() for each in axes.texts]
        return SimpleNamespace(png=bytes)

    panel, _, _ = widgets.explore(run(FREEZE), plot).children
    controls = {control.description: control for control in panel.children}
    words = {
        "freeze": "worker 1 is frozen for 1 s",
        "partition": "the network separates worker 1 from all others for 1 s",
        "power-cut": "a power cut strikes worker 1 for 1 s",
        "sigterm": "worker 1 gets SIGTERM, and may start again after 1 s",
        "deaf": "member 1 receives nothing from the other members for 1 s",
        "mute": "nothing from member 1 reaches the other members for 1 s",
        "kill": "member 1 is killed, and stays down for 1 s",
        "full-disk": "the disk of member 1 is full for 1 s",
        "lost-disk": "member 1 loses its disk, and stays down for 1 s",
        "damaged-disk": "member 1 is killed with a damaged disk, and stays down for 1 s",
        "stalled-disk": "the disk of member 1 finishes no write for 1 s",
    }
    assert {*controls["Fault"].options} == {*words}
    for fault, label in words.items():
        controls["Fault"].value = fault
        assert label in drawn
    controls["Fault starts at, ms"].value = 5_000
    assert "faults" not in drawn
    assert drawn[0].endswith("job A; not shown: 1 earlier or later fault")
