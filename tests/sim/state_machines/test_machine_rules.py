"""The simulator judges machines that use time, upgrades them, and finds what one process hides."""

import importlib
import itertools
import runpy
import sys
from pathlib import Path

import pytest

from quorker.machines import StateMachine
from quorker_sim import Host, Hosts, Linearizable, NotTested, Simulation, Violation, Workload
from quorker_sim.state_machines import ready_oracles

pytestmark = pytest.mark.slow

Locks = runpy.run_path(str(Path(__file__).parents[3] / "examples/locks/locks.py"))["Locks"]


class Contend(Workload):
    requests = 10

    def request(self, client, draw):
        call = yield client.submit(["acquire", "a", f"c{client.id}", draw.between(20, 300)])
        yield self.cluster.sleep(draw.below(200))
        yield client.read("a")
        if call.value:
            yield client.submit(["renew", "a", call.value, 100])


def first_violation(machine, *parts):
    return Simulation(machine, Contend, *parts, faults=[]).search(5).failure.violation


def test_lock_service_is_linearizable_under_faults():
    search = Simulation(Locks, Contend, Linearizable).check(8)
    assert (search.undecided, search.calls["ok"] > 50) == (0, True)


def test_model_with_time_finds_a_lease_that_never_ends():
    class Endless(Locks):
        def apply(self, command):
            return super().apply([*command[:3], 10**6])

    assert first_violation(Endless, Linearizable(Locks)).oracle == "Linearizable"


def test_search_that_ends_early_is_undecided(monkeypatch):
    monkeypatch.setattr(ready_oracles, "STEPS_MAX", 1)
    with pytest.raises(NotTested, match="Linearizable reached no verdict"):
        Simulation(Locks, Contend, Linearizable, faults=[]).check(1)


def test_undecided_run_is_tried_with_fewer_requests_which_show_the_bug():
    class Model(StateMachine):
        items = ()

        def apply(self, command):
            if command == "read":
                return [*self.items]
            self.items += (command,)
            return None

        def snapshot(self):
            return self.items

        def restore(self, state):
            self.items = tuple(state)

    class LosesFirstItem(Host):
        def boot(self):
            self.items = []

        def on_request(self, command, reply):
            if command == "read":
                reply(self.items[1:])
            else:
                self.items.append(command)
                self.after(200, lambda: reply(None))

        def on_message(self, source, message):
            pass

    class Appends(Workload):
        requests = 20

        def request(self, client, draw):
            yield client.ask(1, draw.below(10**6))

        def check(self, client):
            yield client.ask(1, "read")

    simulation = Simulation(Hosts(LosesFirstItem, spared=[1]), Appends, Linearizable(Model), faults=[])
    assert simulation.run(0).undecided
    assert simulation.search([0]).failure.violation.oracle == "Linearizable"


def test_workload_can_wait_for_a_long_lease_and_its_timer():
    class Waits(Workload):
        requests = 2

        def request(self, client, draw):
            yield client.submit(["acquire", "a", "ada", 20_000])
            yield self.cluster.sleep(21_000)
            assert self.cluster.machine.held == {}

    Simulation(Locks, Waits, members=1, faults=[], wait_seconds=40).check(1)


def upgrade_to(machine):
    def deploy(cluster):
        yield cluster.sleep(900)
        yield cluster.upgrade(machine)

    return deploy


class Doubles(Locks):
    name = "Locks"

    def apply(self, command):
        self.last_token += 1
        return super().apply(command)


def test_upgrade_with_a_version_keeps_every_answer():
    class Versioned(Doubles):
        code_version, previous_code = 2, Locks

    simulation = Simulation(Locks, Contend, Linearizable, upgrade_to(Versioned), faults=[])
    outlines = [simulation.run(seed).check().outline() for seed in range(3)]
    assert any("switch to code_version 2" in outline for outline in outlines)


def test_new_cluster_runs_the_newest_class():
    class Second(Doubles):
        code_version, previous_code = 2, Locks

    class Fails(Second):
        def apply(self, command):
            return 1 / 0

    assert "ZeroDivisionError" in first_violation(Fails).detail
    Simulation(Second, Contend, Linearizable, Linearizable(Second), members=1, faults=[]).check(1)


def test_upgrade_passes_through_each_version_and_counts_its_switches():
    class Second(Doubles):
        code_version, previous_code = 2, Locks

    class Third(Second):
        code_version, previous_code = 3, Second

    simulation = Simulation(Locks, Contend, upgrade_to(Third), members=1, faults=[])
    assert "switch to code_version 2" in simulation.run(0).check().outline()
    assert "switched to code_version 3 in 2 runs" in str(simulation.check(2))


def test_later_deploy_may_drop_the_previous_code(tmp_path, monkeypatch):
    (tmp_path / "deploys.py").write_text(
        "from locks import Locks\n"
        "class Alone(Locks):\n"
        "    name, code_version = 'Locks', 2\n"
        "    def apply(self, command):\n"
        "        return 2 * (super().apply(command) or 0)\n"
        "class Second(Alone):\n"
        "    previous_code = Locks\n"
    )
    monkeypatch.syspath_prepend(Path(__file__).parents[3] / "examples/locks")
    monkeypatch.syspath_prepend(tmp_path)
    deploys = importlib.import_module("deploys")

    def deploy_twice(cluster):
        yield cluster.sleep(200)
        yield cluster.upgrade(deploys.Second)
        yield cluster.upgrade(deploys.Alone)

    try:
        parts = (deploys.Locks, Contend, Linearizable, deploy_twice)
        search = Simulation(*parts, members=3, faults=[], duration="3s").check(3)
    finally:
        del sys.modules["locks"], sys.modules["deploys"]
    assert "switched to code_version 2 in 3 runs" in str(search)


def test_migration_that_is_not_deterministic_is_named():
    numbers = itertools.count()

    class Varies(Locks):
        name, code_version, previous_code = "Locks", 2, Locks

        def restore(self, state):
            self.held, self.last_token = state[0], next(numbers)

    run = Simulation(Locks, Contend, upgrade_to(Varies), members=1, faults=[]).run(0)
    with pytest.raises(Violation, match="switch to code_version 2 on the same state gave"):
        run.check()


def test_upgrade_without_a_version_is_found():
    assert "members agree" in first_violation(Locks, upgrade_to(Doubles)).oracle


class Drains(Locks):
    def snapshot(self):
        state, self.held = super().snapshot(), {}
        return state


class Trims(Locks):
    def snapshot(self):
        for lock in self.held.values():
            lock["owner"] = ""
        return super().snapshot()


class KeepsItsTimer(Locks):
    def on_timer(self):
        pass


@pytest.mark.parametrize(
    ("machine", "oracle"),
    [
        (Drains, "a snapshot changes nothing"),
        (Trims, "a snapshot changes nothing"),
        (KeepsItsTimer, "a timer ends"),
    ],
)
def test_mistake_is_named(machine, oracle):
    assert first_violation(machine).oracle == oracle


@pytest.mark.parametrize("attribute", ["ok", "value"])
def test_forgotten_yield_is_named(attribute):
    class Forgets(Workload):
        def request(self, client, draw):
            assert getattr(client.read("a"), attribute)

    assert "`yield` is missing" in first_violation(Locks, Forgets).detail


SOURCE = """
import os
from quorker.machines import StateMachine

class Machine(StateMachine):
    seen = None
    def apply(self, command):
        {}
    def read(self, query): pass
    def snapshot(self): return self.seen
    def restore(self, state): self.seen = state
"""


@pytest.mark.parametrize(
    "line", ["return hash(command[0])", "self.seen = [*set('abcdefghij')]", "self.seen = os.getpid()"]
)
def test_dependence_on_the_process_is_found(line, tmp_path, monkeypatch):
    (tmp_path / "own_machine.py").write_text(SOURCE.format(line))
    monkeypatch.syspath_prepend(tmp_path)
    machine = importlib.import_module("own_machine").Machine
    try:
        with pytest.raises(Violation, match=r"deterministic.*in another process"):
            Simulation(machine, Contend, members=1, faults=[]).check(1)
    finally:
        del sys.modules["own_machine"]


def test_machine_that_another_process_cannot_import_is_not_tested(tmp_path, monkeypatch):
    (file := tmp_path / "own_machine.py").write_text(SOURCE.format("0"))
    monkeypatch.syspath_prepend(tmp_path)
    machine = importlib.import_module("own_machine").Machine
    file.write_text("import needs_the_test")
    try:
        with pytest.raises(NotTested, match=r"another process cannot repeat .* 'needs_the_test'"):
            Simulation(machine, Contend, members=1, faults=[]).check(1)
    finally:
        del sys.modules["own_machine"]


def test_correct_machine_passes_in_other_processes(monkeypatch):
    monkeypatch.syspath_prepend(Path(__file__).parents[3] / "examples/locks")
    try:
        Simulation(importlib.import_module("locks").Locks, Contend, members=1, faults=[]).check(1)
    finally:
        del sys.modules["locks"]
