"""A pass says what it has tested, and is no pass if something is missing."""

import json
import subprocess
import sys
from collections import Counter

import pytest
import trio

from quorker_core import self_checks
from quorker_core.errors import InvalidInput
from quorker_sim import ExactlyOnce, NotTested, Oracle, Simulation, Stream, Violation, Workload
from quorker_sim.commands.test import run_tests
from quorker_sim.scenario_files.changed_course import CourseChanged
from quorker_sim.scenario_files.replay_tokens import token_of
from quorker_sim.world.warning import SimulationWarning
from tests.sim.simulation.targets import TARGETS

pytestmark = pytest.mark.slow

HOSTS = TARGETS["hosts"][0]


class Asks(Workload):
    def request(self, client, draw):
        yield client.ask(1, "hello")


class Hopes(Oracle):
    def on_returned(self, call):
        self.cluster.sometimes("a call times out", call.unknown)


class OnlyPrepares(Workload):
    def setup(self, client):
        yield client.ask(1, "hello")

    def request(self, client, draw):
        pass


class Applied(Oracle):
    def on_applied(self, machine):
        raise AssertionError


def freeze_the_dead(cluster):
    yield cluster.inject("crash", 2, ms=50) & cluster.inject("pause", 2, ms=10)


def outlasts_the_run(cluster):
    yield cluster.inject("isolate", 2, duration=2)
    yield cluster.sleep(60_000)
    raise AssertionError


def delegates(cluster):
    yield from outlasts_the_run(cluster)


def breaks_an_unused_disk(cluster):
    yield cluster.inject("fsync-error", 1)


def waits_for_two_sleeps(cluster):
    yield cluster.sleep(1) & cluster.sleep(60_000)


def waits_for_a_process(cluster):
    yield cluster.env.process(each for each in [cluster.sleep(60_000)])


def kills_the_frozen(cluster):
    cluster.inject("pause", 2, ms=200)
    yield cluster.sleep(10)
    yield cluster.inject("crash", 2, ms=10)


def speeds_up_without_a_unit(cluster):
    yield cluster.inject("clock-rate", amount=1.5)


class CrashesTwice(Oracle):
    def setup(self, client):
        yield self.cluster.inject("crash", 2, ms=10)

    def check(self, client):
        yield self.cluster.inject("crash", 2, ms=10)


def test_endless_background_process_causes_no_warning():
    def ticks(cluster):
        while True:
            yield cluster.sleep(50)

    def watchdog(cluster):
        yield cluster.env.event()
        raise AssertionError

    assert Simulation(HOSTS, Asks, ticks, watchdog, faults=[]).check(2).warnings == []


@pytest.mark.parametrize(
    "misuse",
    [lambda draw: draw.chance(50), lambda draw: draw.chance(50.0), lambda draw: draw.between(0.0, 1.0)],
)
def test_draw_that_cannot_be_meant_is_refused(misuse):
    class Draws(Workload):
        def request(self, client, draw):
            yield client.ask(1, misuse(draw))

    with pytest.raises(Violation, match=r"in a million|in steps of 1"):
        Simulation(HOSTS, Draws, faults=[]).run(0).check()


def test_pass_counts_the_faults_and_situations_that_its_runs_show():
    simulation = Simulation(HOSTS, Asks, Hopes, faults=["crash", "isolate"])
    search, runs = simulation.check(8), [*map(simulation.run, range(8))]
    faults = [event.details for run in runs for event in run.story.events if event.kind == "fault"]
    struck = (each["fault"].replace("trap", "crash at a step") for each in faults if "missed" not in each)
    assert search.struck == Counter(struck)
    timed_out = sum(any(call.unknown for call in run.history) for run in runs)
    assert f"{search.struck['crash']} crash" in search.evidence()
    assert f"sometimes, a call times out: in {timed_out} of 8 runs" in search.evidence()


@pytest.mark.parametrize(("parts", "names"), [((Hopes,), ()), ((), ["a call times out"])])
def test_situation_that_no_run_reaches_fails_the_check(parts, names):
    with pytest.raises(NotTested, match="'a call times out' happened in none of 100 runs"):
        Simulation(HOSTS, Asks, *parts, faults=[], sometimes=names).check(2)


@pytest.mark.parametrize(
    ("parts", "warning"),
    [
        ((OnlyPrepares,), "no call succeeded outside of `setup` and `check`"),
        ((Asks, Applied), "Applied.on_applied was never called"),
        ((Asks, ExactlyOnce(written=lambda _: None, found=lambda _: [])), "never saw an acknowledged write"),
        ((Asks, outlasts_the_run), r"outlasts_the_run never continued after line \d+"),
        ((Asks, delegates), "delegates never continued"),
        ((Asks, waits_for_two_sleeps), "waits_for_two_sleeps never continued"),
        ((Asks, waits_for_a_process), "waits_for_a_process never continued"),
        ((Asks, breaks_an_unused_disk), "the fault fsync-error never had an effect"),
        ((Asks, CrashesTwice), "did not strike, because the duration was over"),
        ((Asks, freeze_the_dead), "the fault pause never had an effect"),
    ],
)
def test_search_that_misses_something_is_not_tested(parts, warning):
    simulation = Simulation(HOSTS, *parts, faults=[])
    with pytest.warns(SimulationWarning, match=f"not tested: .*{warning}"):
        search = simulation.search([0, 1])
    assert (search.verdict, search.runs, str(search).endswith("not tested")) == ("not tested", 2, True)
    with pytest.raises(NotTested, match=warning):
        simulation.check(2)


def test_amount_that_cannot_be_meant_is_refused():
    assert "amount=1.5 means" in str(Simulation(HOSTS, Asks, speeds_up_without_a_unit).run().violation)


def test_short_search_goes_on_until_its_demands_are_met():
    class Rare(Oracle):
        def check(self, client):
            self.cluster.sometimes("a late seed", self.cluster.case.seed == 6)

    search = Simulation(HOSTS, Asks, Rare, faults=[]).check(1)
    assert (search.verdict, search.runs) == ("held", 7)


def test_examples_of_hypothesis_are_judged_together_after_the_test(tmp_path):
    (tmp_path / "test_examples.py").write_text(f"""
from hypothesis import given, settings
from {__name__} import HOSTS, Applied, Asks, Simulation

def recipe(simulation):
    @settings(max_examples=3, deadline=None, database=None)
    @given(simulation.cases())
    def test(case):
        simulation.run(case).check()

    return test

test_held = recipe(Simulation(HOSTS, Asks, faults=["pause"]))
test_idle_oracle = recipe(Simulation(HOSTS, Asks, Applied, faults=["pause"]))
""")
    done = python("-m", "pytest", "-q", "--tb=line", str(tmp_path))
    assert "1 failed, 1 passed" in done.stdout
    assert "not tested: Applied.on_applied was never called" in done.stdout


def test_python_that_skips_assertions_tests_nothing():
    done = python("-O", "-m", "quorker", "sim", "run", "figure-8")
    assert (done.returncode, "not tested: Python skips" in done.stderr) == (1, True)


def python(*words):
    return subprocess.run([sys.executable, *words], capture_output=True, text=True, check=False)


@pytest.mark.parametrize("name", TARGETS)
def test_pause_that_a_crash_ends_is_reported(name):
    class Calls(Workload):
        def request(self, client, draw):
            yield TARGETS[name][1](client)

    with pytest.warns(SimulationWarning, match="a crash ended a pause early"):
        search = Simulation(TARGETS[name][0], Calls, kills_the_frozen, faults=[]).search([0])
    assert "in 1 runs, a crash ended a pause early" in search.evidence()


def test_upgrade_that_comes_too_late_is_named():
    machine, call = TARGETS["machine"][:2]
    newer = type("Newer", (machine,), {"name": machine.__name__, "code_version": 2, "previous_code": machine})

    class Calls(Workload):
        def request(self, client, draw):
            yield call(client)

    def upgrades(cluster):
        yield cluster.sleep(1_950)
        cluster.upgrade(newer)

    with pytest.warns(
        SimulationWarning, match="no command was sent to code_version 2|a restart of `upgrade`"
    ) as caught:
        search = Simulation(machine, Calls, upgrades, faults=[], duration=2).search([0])
    assert "switched to code_version 2 in 0 runs" in str(search)
    assert "no command was sent" in str(caught[0].message)


def test_deploy_that_drops_the_previous_code_too_late_is_named():
    machine, call = TARGETS["machine"][:2]
    alone = type("Newer", (machine,), {"name": machine.__name__, "code_version": 2})
    newer = type("Newer", (alone,), {"previous_code": machine})

    class Calls(Workload):
        def request(self, client, draw):
            yield call(client)

    def upgrades(cluster):
        yield cluster.upgrade(newer)
        while not cluster.is_calm:
            yield cluster.sleep(100)
        cluster.upgrade(alone)

    with pytest.warns(SimulationWarning) as caught:
        Simulation(machine, Calls, upgrades, members=1, faults=[], duration=2).search([0])
    (unused,) = [str(each.message) for each in caught if "no command was sent" in str(each.message)]
    assert "code_version 2 (Newer without previous_code)" in unused


def test_token_of_other_sources_warns_if_it_passes(monkeypatch):
    simulation = Simulation(HOSTS, Asks, faults=[])
    token = token_of(simulation.case(0))
    simulation.run(token)
    monkeypatch.setattr("quorker_sim.scenario_files.replay_tokens.code_hash", lambda _: "other")
    with pytest.warns(CourseChanged, match="miss its bug"):
        simulation.run(token)


def test_demands_that_would_hold_in_vain_are_named():
    with pytest.raises(InvalidInput, match="no member of quorker"):
        Simulation(HOSTS, Asks).run().leaders()
    passes_a_function = Simulation(HOSTS, Asks, lambda cluster: (yield cluster.sometimes("a race", bool)))
    assert "call the function" in str(passes_a_function.run().violation)


def test_command_prints_the_evidence_in_lines(tmp_path, monkeypatch, capsys):
    file = tmp_path / "plain_sim.py"
    file.write_text(f"from {__name__} import *\nsimulation = Simulation(HOSTS, Asks, faults=[])")
    monkeypatch.syspath_prepend(tmp_path)
    assert run_tests(str(file), seeds=1, to=tmp_path / "shrunk.toml") == 0
    assert capsys.readouterr().out.splitlines()[1:] == [
        "faults that struck: none",
        "this search is short, and may miss common bugs: run at least 20 seeds",
    ]


def test_requested_fault_that_never_strikes_is_named():
    class Puts(Workload):
        def request(self, client, draw):
            yield TARGETS["machine"][1](client)

    with pytest.warns(SimulationWarning, match="the fault isolate never had an effect"):
        Simulation(TARGETS["machine"][0], Puts, members=1, faults=["isolate"]).search([0])


def test_command_reports_evidence_on_stdout_and_progress_on_stderr(tmp_path, monkeypatch, capsys):
    file = tmp_path / "hopeful_sim.py"
    file.write_text(f"from {__name__} import *\nsimulation = Simulation(HOSTS, Asks, Hopes, faults=[])")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr("quorker_sim.simulation.search.PROGRESS_SECONDS", 0)
    assert run_tests(str(file), seeds=2, to=tmp_path / "shrunk.toml", output="json") == 1
    out, err = capsys.readouterr()
    document = json.loads(out)
    assert (document["struck"], document["sometimes"]) == ({}, {"a call times out": 0})
    assert "no failure up to seed 1: 2 runs" in err
    assert document["verdict"] == "not tested"
    assert "'a call times out' happened in none" in document["missing"][0]


@pytest.mark.parametrize(("fraction", "per_million"), [(0.0, 0), (0.25, 250_000), (1.0, 1_000_000)])
def test_chance_takes_a_fraction(fraction, per_million):
    assert all(Stream(seed).chance(fraction) == Stream(seed).chance(per_million) for seed in range(100))


def test_misuse_of_draw_is_named():
    class Guesses(Workload):
        def request(self, client, draw):
            draw.randint(1, 6)

    assert "`draw` has below, between, chance" in str(Simulation(HOSTS, Guesses).run().violation)
    with pytest.raises(InvalidInput, match="only in steps of 1"):
        Stream(0).between(0.1, 0.5)


@pytest.mark.parametrize("name", ["app", "programs"])
def test_run_inside_trio_is_refused(name):
    async def test():
        Simulation(TARGETS[name][0], Hopes).run()

    with pytest.raises(InvalidInput, match="call it from a sync test"):
        trio.run(test)


def test_guarded_assertions_of_the_core_are_on(monkeypatch):
    class Looks(Oracle):
        def check(self, client):
            assert self_checks.ON

    monkeypatch.setattr(self_checks, "ON", None)
    assert Simulation(HOSTS, Looks).run().violation is None
