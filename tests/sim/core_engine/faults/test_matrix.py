"""Each row of the table of faults strikes whom it names, for as long as it was asked to, in each
kind of simulation that the row lists. In the others, it is refused or causes a warning."""

import asyncio
import warnings
from functools import partial
from itertools import combinations, permutations

import pytest

from quorker_sim import Oracle, Simulation
from quorker_sim.cases.case import Case
from quorker_sim.cases.devices import DiskKnobs, NetworkKnobs
from quorker_sim.cases.fault_table import KINDS, RULES, On
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.subjects import SimulationOnCore, SimulationOnStack
from quorker_sim.world.units import MS
from quorker_transport.machine import this_machine
from tests.sim.core_engine.faults import symptoms
from tests.sim.core_engine.faults.symptoms import LATENCY_MS, NAMES, NODES, TICK_MS, Symptoms
from tests.sim.simulation.targets import KeyValue, app, work

BEFORE_MS, FAULT_MS, AFTER_MS = 100, 500, 300
SLACK_MS = 110  # A crash waits for an fsync, TCP retransmits, and a leader that stops hands over.
LASTS, ONCE, FOR_GOOD = (0, FAULT_MS), (0, 0), (0, FAULT_MS + AFTER_MS)
INTO, OUT_OF, LINES = {(1, 2), (3, 2)}, {(2, 1), (2, 3)}, {("c1", 2), ("c2", 2), ("c3", 2)}
AROUND = INTO | OUT_OF
EXPECTED = {  # the arguments besides target 2, the symptom, who has it, and from when to when
    "crash": ({}, "down", {2}, LASTS),
    "stop": ({}, "down", {2}, LASTS),
    "power-cut": ({}, "down", {1, 2, 3}, LASTS),
    "pause": ({}, "frozen", {2}, LASTS),
    "isolate": ({}, "link", AROUND, LASTS),
    "deaf": ({}, "link", INTO, LASTS),
    "mute": ({}, "link", OUT_OF, LASTS),
    "split": ({"amount": [1, 2]}, "link", {(1, 3), (3, 1), (2, 3), (3, 2)}, LASTS),
    "bridge": ({"amount": [1]}, "link", {(1, 3), (3, 1)}, LASTS),
    "link": ({"peer": 1}, "link", {(2, 1)}, LASTS),
    "clog": ({}, "link", AROUND, LASTS),
    "ring": ({}, "link", [{(1, 2), (2, 3), (3, 1)}, {(2, 1), (3, 2), (1, 3)}], LASTS),
    "flapping": ({"amount": "100ms"}, "link", AROUND, LASTS),
    "swizzle": ({}, "link", {*permutations(NODES, 2)}, None),
    "filter": ({"amount": "Heartbeat"}, "link", AROUND, LASTS),
    "throttle": ({"amount": 1_000}, "link", AROUND, LASTS),
    "slow-pair": ({"peer": 3, "amount": "30ms"}, "link", {(2, 3), (3, 2)}, LASTS),
    "connection-reset": ({}, "reset", AROUND, ONCE),
    "disk-stall": ({}, "disk", {2}, LASTS),
    "disk-slow": ({"amount": 5}, "disk", {2}, LASTS),
    "fsync-error": ({}, "disk", {2}, ONCE),
    "wall-jump": ({"amount": "5s"}, "wall", {2}, ONCE),
    "clock-rate": ({"amount": 0.08}, "clock", {2}, FOR_GOOD),
    "wall-step": ({"amount": "-50ms"}, "wall", {2}, ONCE),
    "clock-wrong-for-good": ({"amount": "1h"}, "wall", {2}, LASTS),
    "wall-strobe": ({"amount": "1s"}, "wall", {2}, LASTS),
    "wall-slew": ({"amount": 0.3}, "wall", {2}, LASTS),
    "wall-freeze": ({}, "wall", {2}, LASTS),
    "slow-node": ({"amount": "2ms"}, "frozen", {2}, LASTS),
    "slow-applier": ({"amount": "2ms"}, "slow applier", {2}, LASTS),
    "transfer": ({"member": 3}, "takes over", {3}, FOR_GOOD),
    "campaign": ({"member": 3}, "campaigns", {3}, ONCE),
    "snapshot": ({}, "snapshot", {2}, ONCE),
    "client-crash": ({}, "down", {"c2"}, LASTS),
    "client-pause": ({"member": 1}, "frozen", {"c1"}, LASTS),
    "client-clock-rate": ({"amount": -0.08}, "clock", {"c2"}, FOR_GOOD),
    "client-wall-jump": ({"member": 1, "amount": "5s"}, "wall", {"c1"}, ONCE),
    "line-reset": ({}, "reset", LINES, ONCE),
    "line-stall": ({}, "link", LINES, LASTS),
    "line-drop": ({}, "dropped", LINES, FOR_GOOD),
    "connection-drop": ({}, "dropped", AROUND, FOR_GOOD),
    "lose-suffix": ({"amount": 1}, "down", {2}, LASTS),
    "spoil-snapshot": ({}, "down", {2}, LASTS),
    "wipe": ({}, "down", {2}, LASTS),
    "roll-back": ({}, "down", {2}, (FAULT_MS, FAULT_MS + AFTER_MS)),
    "upgrade": ({}, "down", {2}, ONCE),
    "downgrade": ({}, "down", {2}, ONCE),
    "file-rot": ({}, "damage", {2}, ONCE),
    "file-stale": ({}, "damage", {2}, ONCE),
    "file-misdirected": ({}, "damage", {2}, ONCE),
    "file-error": ({}, "disk", {2}, ONCE),
    "file-full": ({}, "disk", {2}, LASTS),
    "disk-low": ({}, "disk", {2}, LASTS),
    "silent-crash": ({}, "down", {2}, LASTS),
    "client-isolate": ({}, "link", {("c2", node) for node in NODES}, LASTS),
    "client-throttle": ({"amount": 1_000}, "link", {("c2", node) for node in NODES}, LASTS),
    "client-cancel": ({"amount": 1}, "cancelled", {"c2"}, LASTS),
    "diverge": ({}, "damage", {2}, ONCE),
    "thread-pause": ({}, "", (), None),  # It needs threads, so test_thread_pauses.py injects it.
    "hold": ({}, "link", [{link} for link in OUT_OF], LASTS),
}
OF_MEMBERS = On.MACHINE | On.APP


def expected_on(on, kind):
    arguments, symptom, who, span = EXPECTED[kind]
    arguments = {"member": 2, **arguments, **({"ms": FAULT_MS} if RULES[kind].lasts else {})}
    if on in OF_MEMBERS and kind in ("fsync-error", "file-error"):
        symptom = "down"  # A member ends at once, and is restarted.
    if on not in OF_MEMBERS and symptom == "reset":
        symptom = "link"
    if on not in OF_MEMBERS and kind == "throttle":
        span = FOR_GOOD  # Later messages wait behind those that the narrow link has taken.
    if (on is On.MACHINE and kind == "line-stall") or (
        on in OF_MEMBERS and kind in ("line-reset", "line-drop")
    ):
        who = [{*some} for count in (1, 2, 3) for some in combinations(LINES, count)]  # those at n2
    if on is On.PROGRAMS and kind == "swizzle":
        who = [
            who | {(client, node) for client, _ in LINES for node in two} for two in combinations(NODES, 2)
        ]
    if on is On.PROGRAMS and not kind.startswith("client-"):
        who = who | LINES if who in (AROUND, INTO) else who
        arguments |= {key: NAMES[arguments[key]] for key in ("member", "peer") if key in arguments}
        if kind in ("split", "bridge"):
            arguments["amount"] = [NAMES[node] for node in arguments["amount"]]
    return arguments, symptom, who if isinstance(who, list) else [who], span


def observe(on, kind, arguments):
    """Inject one fault into a healthy world. Return the run, the symptoms and the fault's time."""
    seen, began = Symptoms(), []
    sample = {On.MACHINE: symptoms.sample_core_engine, On.APP: symptoms.sample_stack_engine}.get(on)

    class Warming(Oracle):
        def setup(self, client):
            for each in self.cluster.clients if on is not On.HOSTS else ():
                self.cluster.env.process(keep_busy(self.cluster, each))
            while sample and self.cluster.leader != 2:
                yield self.cluster.inject("transfer", 2, ms=100)
            yield self.cluster.sleep(300)

    def keep_busy(cluster, client):
        while not cluster.is_calm:
            if on is On.PROGRAMS and kind == "client-cancel":
                yield client.call(noting_cancellation, client.id, partial(asyncio.sleep, 0.03))
            elif on is On.PROGRAMS:
                yield client.call(symptoms.feel, seen, f"c{client.id}", timeout_ms=5_000)
            else:
                yield client.submit(["put", "a", 1]) if on is On.MACHINE else client.call(enqueue, client.id)
                yield cluster.sleep(50)

    async def enqueue(number):
        await noting_cancellation(number, work.aenqueue)

    async def noting_cancellation(number, function):
        try:
            await function()
        except asyncio.CancelledError:
            seen.note("cancelled", f"c{number}", this_machine().devices.world.now_ns() // MS)
            raise

    def watch(cluster):
        while sample and not cluster.is_calm:
            states = {**sample(seen, cluster), ("takes over", cluster.leader): cluster.leader in (1, 3)}
            for symptom, who in filter(states.get, states):
                seen.note(symptom, who, cluster.env.now // MS)
            yield cluster.sleep(0.5 if kind == "campaign" else TICK_MS)  # Any append ends a campaign.

    def strike(cluster):
        yield cluster.sleep(BEFORE_MS + 1.3)  # between the arrivals of two messages
        began.append(cluster.env.now // MS)
        yield cluster.inject(kind, **arguments)

    targets = {
        On.MACHINE: KeyValue,
        On.APP: app,
        On.HOSTS: symptoms.feeling_hosts(seen),
        On.PROGRAMS: symptoms.feeling_programs(seen),
    }
    # With a shorter lease, a real client closes its connection while a reply is late.
    jobs = JobsKnobs(clients=3, colocated=0, ttl_ms=5_000 if on is On.APP else JobsKnobs().ttl_ms)
    case = Case(
        (SimulationOnStack if on in On.APP | On.PROGRAMS else SimulationOnCore)(jobs=jobs),
        chaos_ns=(2 * BEFORE_MS + FAULT_MS + AFTER_MS) * MS,
        network=NetworkKnobs("constant", (3 if sample else LATENCY_MS) * MS),
        disk=DiskKnobs(files=on is On.APP or RULES[kind].of == "files"),
    )
    return Simulation(targets[on], Warming, watch, strike).run(case), seen, began[0]


def cells(*, supported):
    return [
        pytest.param(on, str(kind), id=f"{kind}-{on.name}", marks=pytest.mark.slow)
        for on in (On.MACHINE, On.HOSTS, On.APP, On.PROGRAMS)
        for kind in KINDS
        if (on in RULES[kind].on) == supported and (on, kind) != (On.PROGRAMS, "thread-pause")
    ]


@pytest.mark.parametrize(("on", "kind"), cells(supported=True))
def test_fault_strikes_whom_it_names_for_as_long_as_it_says(on, kind):
    arguments, symptom, allowed, span = expected_on(on, kind)
    run, seen, began = observe(on, kind, arguments)
    run.check()
    spans = seen.spans(symptom, began, began + FAULT_MS + AFTER_MS)
    assert {*spans} in allowed
    for first, last in spans.values():
        assert first >= -symptoms.LATE_MS
        if kind == "connection-drop":  # It lasts until the members have replaced the connection.
            assert first < SLACK_MS < FAULT_MS < last
            continue
        assert (first, last) == pytest.approx(span, abs=SLACK_MS) if span else last < FAULT_MS + SLACK_MS


@pytest.mark.parametrize(("on", "kind"), cells(supported=False))
def test_fault_that_cannot_strike_is_named_in_an_error_or_a_warning(on, kind):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        run, _, _ = observe(on, kind, expected_on(on, kind)[0])
    assert kind in str(run.violation or caught[0].message)
