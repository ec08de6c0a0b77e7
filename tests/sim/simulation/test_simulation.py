"""Users' own workloads, oracles and faults find the bugs of a state machine, and are shrunk,
explained and replayed like the built-in ones."""

import runpy
from dataclasses import replace
from pathlib import Path

import pytest
from hypothesis import Phase, find, given, settings

from quorker_core.errors import InvalidInput, NotApplied, Unknown
from quorker_sim import (
    ClientCall,
    CustomFault,
    ExactlyOnce,
    Linearizable,
    NotTested,
    Oracle,
    Simulation,
    Violation,
    Workload,
)
from quorker_sim.cases.case import Case
from quorker_sim.cases.subjects import CustomStep
from quorker_sim.cluster.cases.subjects import SimulationOnCore
from quorker_sim.harness.evidence import Evidence
from quorker_sim.scenario_files.formats import check_case
from quorker_sim.scenario_files.replay_tokens import token_of
from quorker_sim.scenario_files.scenario import parse
from quorker_sim.stories.diagram import read_story
from quorker_sim.world.units import MS

KeyValue = runpy.run_path(str(Path(__file__).parents[3] / "examples/key_value/key_value.py"))["KeyValue"]


class Puts(Workload):
    requests = 8
    local = False

    def request(self, client, draw):
        yield client.submit(["put", "color", draw.below(1_000)])
        yield draw.choice(self.cluster.clients).read("color", local=self.local)


class StalePuts(Puts):
    local = True


class CrashLeader(CustomFault):
    def strike(self, draw):
        yield self.cluster.inject("crash", self.cluster.leader or 1, ms=100)
        self.cluster.log("it is back")


def planned(*steps):
    custom = tuple(CustomStep(at_ms * MS, name) for at_ms, name in steps)
    return Case(SimulationOnCore(custom=custom))


@pytest.mark.slow
def test_correct_state_machine_passes_under_faults_and_its_run_can_be_replayed_from_a_token():
    simulation = Simulation(KeyValue, Puts, CrashLeader, Linearizable)
    search = simulation.check(seeds=12)
    assert (search.runs, search.faults > 12, search.calls["ok"] > 50, search.calls["unknown"] > 0) == (
        12,
        True,
        True,
        True,
    )
    run = simulation.run(3)
    assert simulation.run(token_of(run.case)).report.digest == run.report.digest
    assert "differs from the first run" not in run.outline()


@pytest.mark.slow
def test_stale_read_is_found_shrunk_and_explained():
    failure = Simulation(KeyValue, StalePuts, Linearizable).search().failure
    smallest = failure.shrink(runs=40)
    assert len(smallest.case.subject.custom) < len(failure.case.subject.custom)
    with pytest.raises(
        Violation, match=r"(?s)Linearizable: .*no order explains.*reads locally 'color'.*Again: "
    ):
        smallest.check()


@pytest.mark.parametrize("members", [1, 2, 3, 5])
@pytest.mark.parametrize("faults", [None, ["crash", "split", "file-rot", "link"]], ids=["all", "chosen"])
def test_seeds_generate_valid_cases(members, faults):
    simulation = Simulation(KeyValue, Puts, CrashLeader, members=members, faults=faults)
    for seed in range(40):
        check_case(simulation.case(seed), f"seed {seed}")


def test_linearizable_oracle_finds_a_wrong_result_only_with_a_correct_reference_model():
    class Forgetful(KeyValue):
        def apply(self, command):
            super().apply(command)

    case = planned((300, "Puts"), (600, "Puts"))
    assert Simulation(Forgetful, Puts, Linearizable).run(case).violation is None
    assert Simulation(Forgetful, Puts, Linearizable(KeyValue)).run(case).violation.oracle == "Linearizable"


@pytest.mark.parametrize(
    ("errors", "found", "problem"),
    [
        ([None], [7], ""),
        ([None], [], "7 was acknowledged, but is lost"),
        ([Unknown("?")], [], ""),
        ([Unknown("?"), NotApplied("no")], [7], ""),
        ([Unknown("?"), None], [7, 7], "7 was written 2 times"),
        ([NotApplied("no")], [7], "7 exists, but should not"),
        ([], [7], "7 exists, but should not: no call wrote it"),
    ],
)
def test_exactly_once_oracle_considers_whether_each_call_succeeded(errors, found, problem):
    checker = ExactlyOnce(written=lambda call: call.request, found=lambda _: found)
    checker.cluster = type(
        "Cluster",
        (),
        {
            "evidence": Evidence(),
            "history": [ClientCall(1, "submit", 7, 0, 1, None, each) for each in errors],
        },
    )
    if problem:
        with pytest.raises(AssertionError, match=problem):
            checker.check(None)
    else:
        checker.check(None)


def test_oracle_hooks_run_in_the_right_phases_and_each_run_gets_new_instances():
    seen = []

    class Watcher(Oracle):
        def __init__(self):
            self.calls = 0

        def setup(self, client):
            seen.append(("setup", (yield client.submit(["put", "a", 1])).ok, self.calls))

        def on_returned(self, call):
            self.calls += 1

        def check(self, client):
            seen.append(("check", (yield client.read("a")).value, self.calls, self.cluster.is_calm))

    def background(cluster):
        yield cluster.sleep(10)
        seen.append(("background", cluster.is_calm))

    simulation = Simulation(KeyValue, Watcher(), Puts, background)
    for _ in range(2):
        simulation.run(planned((0, "Puts"))).check()
    assert seen == 2 * [("setup", True, 1), ("background", False), ("check", 1, 4, True)]


def test_outline_explanation_and_timeline_show_the_contents_of_messages(tmp_path):
    class NoColor(Oracle):
        def on_applied(self, machine):
            assert "color" not in machine.values, "it has a color"

    run = Simulation(KeyValue, Puts, CrashLeader, NoColor).run(planned((300, "CrashLeader"), (700, "Puts")))
    assert (run.violation.oracle, run.violation.detail.splitlines()[0]) == ("NoColor", "it has a color")
    for text in (
        "CrashLeader strikes",
        "crashes",
        "it is back",
        "submits ['put', 'color'",
        "applies ['put', 'color'",
    ):
        assert text in run.outline()
    assert "AppendEntries" not in run.outline()
    assert any("AppendEntries" in line and "['put', 'color'" in line for line in run.explain().splitlines())
    run.save_timeline(tmp_path / "run.html")
    assert len(read_story((tmp_path / "run.html").read_bytes()).events) == len(run.story.events)


@pytest.mark.slow
def test_hypothesis_draws_cases_that_run():
    simulation = Simulation(KeyValue, Puts, CrashLeader, Linearizable)

    @settings(max_examples=8, derandomize=True, database=None, deadline=None, phases=[Phase.generate])
    @given(simulation.cases())
    def passes(case):
        simulation.run(case).check()

    passes()


def test_hypothesis_shrinks_to_one_request_without_faults():
    options = settings(derandomize=True, database=None, phases=[Phase.generate, Phase.shrink])
    case = find(Simulation(KeyValue, Puts).cases(), lambda case: bool(case.subject.custom), settings=options)
    assert (case.subject.custom, case.plan) == ((CustomStep(0, "Puts"),), ())


def requesting(request):
    return Simulation(KeyValue, type("Own", (Workload,), {"request": request}), faults=[])


@pytest.mark.parametrize(
    ("request_", "verdict"),
    [
        (lambda self, client, draw: {}["key"], "exception: KeyError in Own"),
        (lambda self, client, draw: client.submit(object()), "the command cannot be encoded"),
        (lambda self, client, draw: client.call(print), "`call` needs an App"),
        (lambda self, client, draw: self.cluster.inject("crush", ms=1), "'crush' is not a built-in fault"),
        (
            lambda self, client, draw: self.cluster.inject("crash", 9, ms=1),
            "9 must be one of the nodes 1 to 3",
        ),
        (
            lambda self, client, draw: self.cluster.inject("crash", None, ms=1),
            "None must be one of the nodes",
        ),
        (lambda self, client, draw: (yield 5), "Invalid yield value"),
        (lambda self, client, draw: (yield self.cluster.env.event()), "a request of Own at c1 does not end"),
    ],
    ids=range(8),
)
def test_mistake_in_a_request_is_reported(request_, verdict):
    assert verdict in str(requesting(request_).run(replace(planned((0, "Own")), calm_ns=500 * MS)).violation)


@pytest.mark.slow
def test_check_raises_if_no_client_call_ever_succeeds():
    with pytest.raises(NotTested, match="no call succeeded"):
        requesting(lambda self, client, draw: client.submit(["misspelled"])).check(seeds=1)


class Misspelled(Oracle):
    def on_apply(self, machine): ...


class Awaiting(Workload):
    async def request(self, client, draw): ...


@pytest.mark.parametrize(
    ("parts", "options", "problem"),
    [
        ((), {}, "tests nothing"),
        ((Misspelled,), {}, "Misspelled checks nothing"),
        ((Awaiting,), {}, "Awaiting.request is async"),
        ((Workload,), {}, "needs a method request"),
        ((print,), {}, "is no Workload"),
        ((Puts, ExactlyOnce), {}, "ExactlyOnce needs arguments"),
        ((Puts,), {"faults": "crash"}, "pass a list"),
        ((Puts,), {"sometimes": "a retry"}, "pass a list"),
        ((Puts,), {"duration": 30_000}, "duration is 30000s: it must be from 100ms to 600s"),
        ((Puts,), {"duration": "long"}, "'long' is not a duration"),
        ((Puts,), {"members": 0}, "members is 0"),
    ],
)
def test_unusable_simulation_is_refused(parts, options, problem):
    with pytest.raises(InvalidInput, match=problem):
        Simulation(KeyValue, *parts, **options)


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ('custom = [{at = "1ms", name = "Puts"}]', "belongs to a simulation"),
        (
            'simulation = "a.py"\ncustom = [{at = "1ms", name = "Puts", client = 9}]',
            "one of the clients 1 to 3",
        ),
        (
            'simulation = "a.py"\ncustom = [{at = "1ms", name = "Putz"}]',
            "no workload or fault 'Putz'; it has Puts",
        ),
        (
            'simulation = "a.py"\nops = [{at = "1ms", kind = "enqueue", node = 1}]',
            "no request of your simulation",
        ),
    ],
)
def test_wrong_scenario_is_refused(text, problem):
    with pytest.raises(InvalidInput, match=problem):
        Simulation(KeyValue, Puts).run(parse(text).case)
