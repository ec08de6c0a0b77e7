"""A user's state machine runs under every kind of fault, and its typical mistakes are found."""

import itertools
import runpy
from collections import Counter
from functools import partial
from pathlib import Path

import pytest

from quorker_core.errors import NotApplied, Rejected
from quorker_core.jobs.store import JobStore
from quorker_sim.runner.any_case import run_case
from quorker_sim.state_machines.cluster import MachineCluster
from quorker_sim.workloads.profiles import PROFILES, expand
from quorker_sim.world.violation import Violation

pytestmark = pytest.mark.slow

KeyValue = runpy.run_path(str(Path(__file__).parents[3] / "examples/key_value/key_value.py"))["KeyValue"]


class Appends(MachineCluster):
    """Appends a new number to one list for each operation, or reads that list."""

    linearizable = True

    def begin(self):
        super().begin()
        self.numbers, self.acknowledged, self.refused = itertools.count(), set(), set()

    def perform(self, op):
        client, number = self.clients[1 + op.node % len(self.clients)], next(self.numbers)
        if number % 3:
            client.submit(["append", "list", number], partial(self.on_appended, number))
        else:
            client.read("list", partial(self.on_read, {*self.acknowledged}), linearizable=self.linearizable)

    def on_appended(self, number, _, error):
        if error is None:
            self.acknowledged.add(number)
            self.world.note("appended")
        elif isinstance(error, NotApplied | Rejected):
            self.refused.add(number)

    def on_read(self, before, numbers, error):
        if error is None:
            self.world.note("read")
            if not before <= {*(numbers or ())}:
                raise Violation("stale read", f"{numbers} lacks some of {before}")

    def judge(self, machine):
        numbers = machine.values.get("list", [])
        if len({*numbers}) < len(numbers) or self.acknowledged - {*numbers} or self.refused & {*numbers}:
            raise Violation("exactly once", f"{numbers}")


def run(machine, seed, profile="jobs", cluster=Appends):
    return run_case(expand(seed, PROFILES[profile]), build=partial(cluster, machine=machine))


def first_violation(machine, cluster=Appends):
    return next(filter(None, (run(machine, seed, cluster=cluster).violation for seed in range(30))))


def test_commands_apply_once_and_reads_are_linearizable_under_all_faults():
    seen = Counter()
    for profile, seed in itertools.product(("jobs", "jobs-churn", "damaged-jobs", "everything"), range(4)):
        report = run(KeyValue, seed, profile)
        assert report.violation is None, (profile, seed)
        seen.update(report.sometimes)
    assert {"appended", "read", "snapshot saved", "fault crash", "line broken"} <= {*seen}


def test_two_runs_with_the_same_seed_have_the_same_digest():
    assert run(KeyValue, 1).digest == run(KeyValue, 1).digest


def test_workload_notices_stale_reads():
    class Stale(Appends):
        linearizable = False

    assert first_violation(KeyValue, Stale).oracle == "stale read"


def test_workload_notices_commands_that_apply_twice(monkeypatch):
    monkeypatch.setattr(JobStore, "_answer", lambda store, _, seq, wire: store.perform(seq, wire))
    assert first_violation(KeyValue).oracle == "exactly once"


class Raises(KeyValue):
    def apply(self, command):
        return super().apply(command) // 0


class ReturnsASet(KeyValue):
    def apply(self, command):
        return {super().apply(command)}


class UsesAGlobal(KeyValue):
    ticks = itertools.count()

    def apply(self, command):
        self.values["at"] = next(self.ticks)
        return super().apply(command)


class StartsDifferently(KeyValue):
    ticks = itertools.count()

    def __init__(self):
        self.values = {"born": next(self.ticks)}


class ForgetsAField(KeyValue):
    count = 0

    def apply(self, command):
        super().apply(command)
        self.count += 1
        return self.count


class RefusesTooLate(KeyValue):
    def apply(self, command):
        super().apply(command)
        raise Rejected("no")


class WritesWhileReading(KeyValue):
    def read(self, key):
        return self.values.setdefault("last read", None)


class SavesATupleKey(KeyValue):
    def apply(self, command):
        self.values[1, 2] = 3


@pytest.mark.parametrize(
    ("machine", "oracle", "words"),
    [
        (Raises, "the machine raises nothing", "Raises.apply failed with ZeroDivisionError"),
        (ReturnsASet, "the machine raises nothing", "its result cannot be encoded"),
        (SavesATupleKey, "the machine raises nothing", "SavesATupleKey.snapshot failed"),
        (UsesAGlobal, "the machine is deterministic", "on the same state gave"),
        (StartsDifferently, "the machine is deterministic", "after the same commands"),
        (ForgetsAField, "a snapshot holds the whole state", "differ after a restore: count"),
        (RefusesTooLate, "a refusal changes nothing", "raised Rejected after it changed the state"),
        (WritesWhileReading, "a read changes nothing", "WritesWhileReading.read('list')"),
    ],
)
def test_mistake_in_a_state_machine_is_reported(machine, oracle, words):
    violation = first_violation(machine)
    assert violation.oracle == oracle
    assert words in violation.detail


def test_state_machine_may_keep_a_cache_that_is_not_in_its_snapshot():
    class Cached(KeyValue):
        def apply(self, command):
            self.last = object()
            return super().apply(command)

    assert run(Cached, 1).violation is None
