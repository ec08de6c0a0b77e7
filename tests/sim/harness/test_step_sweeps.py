"""Consecutive seeds spread their faults over all steps that a request really has."""

import asyncio
import os
import re
import socket
import sqlite3
from collections import Counter
from contextlib import closing
from dataclasses import replace
from itertools import count
from pathlib import Path

import pytest

from quorker_sim import CustomFault, Host, Hosts, Simulation, Workload
from quorker_sim.cases.faults import Fault, FaultKind, Target
from quorker_sim.harness.step_sweeps import FIRST_AIMED, WIDTH
from quorker_sim.scenario_files.scenario import load
from quorker_sim.simulation.search import SEEDS_END
from quorker_sim.world.units import MS, SECOND
from tests.support.function_hosts import with_functions

pytestmark = pytest.mark.slow

TRIPS = 20  # Each has two messages, and four steps at which a process can crash.
FILES = 5
reached = []


async def serve(answer):
    async def handle(reader, writer):
        with closing(writer):
            while data := await reader.read(100):
                writer.write(answer(data))

    await (await asyncio.start_server(handle, "0.0.0.0", 80)).serve_forever()


async def echo():
    await serve(bytes)


async def chat(trips=TRIPS, seconds=0):
    reader, writer = await asyncio.open_connection("web", 80)
    with closing(writer):
        await asyncio.sleep(seconds)
        for _ in range(trips):
            writer.write(b"x")
            await reader.readexactly(1)


class Calls(Workload):
    requests = 1

    def __init__(self, *call):
        self.call = call

    def request(self, client, draw):
        yield client.call(*self.call, timeout_ms=30_000)


def chatting(*arguments, **options):
    return Simulation(with_functions({"web": echo}), Calls(chat, *arguments), **options)


def sweeping(turns):
    """Return the first seeds that sweep the one kind of fault which a simulation names."""
    return range(FIRST_AIMED + 1, FIRST_AIMED + 2 * turns, 2)


def struck_steps(simulation, seeds):
    """Return the numbers of the steps at which the planned faults have really struck."""
    runs = [simulation.run(seed) for seed in seeds]
    assert [run.violation for run in runs] == [None] * len(runs)
    plans = ((enumerate(run.case.plan), run.report.missed) for run in runs)
    return sorted(fault.nth for plan, missed in plans for at, fault in plan if at not in missed)


def is_plain_hold(fault):
    return fault.kind is FaultKind.HOLD and fault.step == "none"


def test_each_message_is_held_once_before_any_is_held_again():
    assert struck_steps(chatting(faults=["hold"]), sweeping(10)) == [*range(1, 2 * TRIPS + 1)]


@pytest.mark.parametrize("kind", ["crash", "client-crash"])
def test_process_crashes_before_and_after_each_of_its_messages(kind):
    assert struck_steps(chatting(10, faults=[kind]), sweeping(20)) == [*range(1, 21)]


def test_steps_after_the_usual_duration_are_struck():
    assert struck_steps(chatting(TRIPS, 10, faults=["hold"]), sweeping(10)) == [*range(1, 2 * TRIPS + 1)]


def test_duration_of_the_user_stays():
    simulation = chatting(TRIPS, 10, faults=["hold"], duration=2)
    assert {simulation.case(seed).chaos_ns for seed in sweeping(10)} == {2 * SECOND}


@pytest.mark.parametrize("first", [0, 7_000])
def test_default_search_holds_each_message_of_a_long_request(first):
    simulation = chatting(30)
    seeds = (seed for seed in range(first + FIRST_AIMED, first + 100) if simulation.subject.swept_kind(seed))
    plans = (simulation.case(seed).plan for seed in seeds)
    held = {fault.nth for plan in plans for fault in plan if is_plain_hold(fault)}
    assert held == {*range(1, 61)}


def test_message_overtakes_a_held_one_if_the_holds_take_turns():
    async def two_at_once():
        _, first = await asyncio.open_connection("web", 80)
        reader, second = await asyncio.open_connection("web", 80)
        with closing(first), closing(second):
            first.write(b"1")
            second.write(b"2")
            await reader.read(1)
            await asyncio.sleep(1)

    async def noting():
        await serve(lambda data: reached.append(data) or data)

    simulation = Simulation(with_functions({"web": noting}), Calls(two_at_once), faults=[])
    case = simulation.case(0)

    def order(alone):
        hold = Fault(0, FaultKind.HOLD, 100 * MS, Target.ALL, alone=alone)
        reached.clear()
        simulation.run(replace(case, plan=(hold, replace(hold, for_ns=200 * MS, nth=2)))).check()
        return reached

    assert order(alone=False) == [b"1", b"2"]
    assert order(alone=True) == [b"2", b"1"]


@pytest.mark.parametrize(("trips", "holds"), [(2, 0), (TRIPS, WIDTH)])
def test_harsh_seeds_hold_messages_only_of_long_requests(trips, holds):
    plans = [chatting(trips).case(seed).plan for seed in range(22, 100, 20)]
    assert {sum(fault.alone for fault in plan) for plan in plans} == {holds}


def test_saved_file_keeps_the_turns_of_holds(tmp_path):
    chatting().run(22).save_scenario(tmp_path / "saved.toml")
    assert sum(fault.alone for fault in load(tmp_path / "saved.toml").case.plan) == WIDTH


def test_a_few_seeds_reach_all_parts_of_a_request():
    simulation = chatting(100, faults=["crash"])
    assert {(fault.nth - 1) // 50 for seed in sweeping(5) for fault in simulation.case(seed).plan} == {
        0,
        1,
        2,
        3,
    }


def test_seed_has_the_same_case_whatever_has_run_before():
    forwards, backwards = chatting(), chatting()
    seeds = [*range(40, 60), SEEDS_END - 1]
    forwards.search(range(5, 12))
    assert [*map(forwards.case, seeds)] == [*map(backwards.case, seeds[::-1])][::-1]


async def wait_often(name):
    for number in range(12):
        try:
            await asyncio.sleep(0.001)
        except asyncio.CancelledError:
            reached.append((name, number))
            raise


def test_each_wait_of_each_call_of_a_request_is_cancelled():
    class TwoCalls(Calls):
        def request(self, client, draw):
            yield client.call(wait_often, "first")
            yield client.call(wait_often, "second")

    simulation = Simulation(with_functions({"web": echo}), TwoCalls(), faults=["client-cancel"])
    reached.clear()
    for seed in sweeping(48):
        simulation.run(seed).check()
    assert {*reached} == {(name, number) for name in ("first", "second") for number in range(12)}


def write_files(data):
    for number in range(FILES):
        try:
            with Path(f"/data/{number}").open("wb", buffering=0) as file:
                file.write(data)
                os.fsync(file.fileno())
        except OSError:
            reached.append(number)
    return data


def commit_rows(data):
    with closing(sqlite3.connect("/data/db", isolation_level=None)) as db:
        for number in range(FILES):
            try:
                db.execute(f"create table if not exists t{number} (x)")
            except sqlite3.OperationalError:
                reached.append(number)
    return data


@pytest.mark.parametrize(
    ("kind", "answer"),
    [("fsync-error", write_files), ("file-error", write_files), ("fsync-error", commit_rows)],
)
def test_each_disk_call_of_one_handler_fails(kind, answer):
    async def store():
        await serve(answer)

    simulation = Simulation(with_functions({"web": store}), Calls(chat, 1), faults=[kind])
    reached.clear()
    search = simulation.search(sweeping(FILES))
    assert ({*reached}, search.struck) == ({*range(FILES)}, {kind: FILES})


def test_disk_error_at_a_step_is_saved_shrunk_and_told(tmp_path):
    class Judging(Calls):
        def setup(self, client):
            reached.clear()

        def check(self, client):
            assert FILES - 1 not in reached, "the last file is lost"

    async def store():
        await serve(write_files)

    simulation = Simulation(with_functions({"web": store}), Judging(chat, 1), faults=["file-error"])
    smallest = simulation.search().failure.shrink()
    assert "the next write of web will fail" in smallest.outline()
    smallest.save_scenario(tmp_path / "saved.toml")
    assert "the last file is lost" in str(simulation.run(tmp_path / "saved.toml").violation)


class Storing(Host):
    def boot(self):
        self.beat()

    def beat(self):
        self.send(self.id, "beat")
        self.after(2, self.beat)

    def on_message(self, source, message):
        pass

    def on_request(self, request, reply):
        for number in range(FILES):
            try:
                self.files.fsync_dir("")
            except OSError:
                reached.append(number)
        for _ in range(TRIPS):
            self.send(self.id, "work")
        reply(None)


class Asks(Workload):
    requests = 1

    def request(self, client, draw):
        yield client.ask(1, "store")


def test_each_sync_of_a_host_fails():
    reached.clear()
    Simulation(Hosts(Storing), Asks, faults=["fsync-error"]).check(sweeping(FILES))
    assert {*reached} == {*range(FILES)}


def test_heartbeats_after_a_request_do_not_thin_out_its_faults():
    simulation = Simulation(Hosts(Storing), Asks, faults=["hold"])
    held = {fault.nth for seed in sweeping(20) for fault in simulation.case(seed).plan}
    assert {*range(1, TRIPS + 2)} <= held <= {*range(1, 2 * TRIPS)}


def test_default_seeds_of_hosts_sweep_too():
    class Quiet(Storing):
        def beat(self):
            pass

    simulation = Simulation(Hosts(Quiet), Asks)
    plans = (simulation.case(seed).plan for seed in range(20, 600, 50))
    assert {fault.nth for plan in plans for fault in plan if fault.kind is FaultKind.HOLD} == {
        *range(1, TRIPS + 2)
    }


def steps_in(search):
    found = re.search(r"steps that a fault struck: (\d+) of the (\d+) distinct", search.evidence())
    return found and (int(found[1]), int(found[2]))


async def three_lines():
    reader, writer = await asyncio.open_connection("web", 80)
    with closing(writer):
        writer.write(b"first")
        await reader.read(100)
        for _ in range(TRIPS):
            writer.write(b"again")
            await reader.read(100)
        writer.write(b"last")
        await reader.read(100)


def three_lines_in_a_thread():
    with socket.create_connection(("web", 80)) as web:
        web.sendall(b"1")
        web.recv(1)
        for _ in range(TRIPS):
            web.sendall(b"2")
            web.recv(1)
        web.sendall(b"3")
        web.recv(1)


@pytest.mark.parametrize("call", [three_lines, three_lines_in_a_thread])
def test_summary_unites_the_distinct_steps_of_its_runs(call):
    simulation = Simulation(with_functions({"web": echo}), Calls(call), faults=["hold"])
    assert steps_in(simulation.search([0])) == (1, 4)  # The fourth is the server's answer.
    assert steps_in(simulation.search(sweeping(11))) == (4, 4)


def test_summary_counts_the_steps_of_hosts_by_their_lines():
    search = Simulation(Hosts(Storing), Asks, faults=["hold"]).search(sweeping(12))
    assert steps_in(search) == (3, 3)  # a heartbeat, the work and the reply


def test_summary_counts_the_steps_that_come_too_late_for_a_fault():
    simulation = Simulation(with_functions({"web": echo}), Calls(chat, 1, 10), faults=["hold"], duration=1)
    with pytest.warns(UserWarning, match="never had an effect"):
        assert steps_in(simulation.search([0])) == (0, 2)


def test_summary_has_no_steps_if_no_fault_waits_for_one():
    assert steps_in(chatting(faults=["pause"]).search(range(3))) is None


def test_first_seeds_need_no_survey_and_later_ones_share_it():
    runs = count()

    class Counting(Calls):
        def setup(self, client):
            next(runs)

    simulation = Simulation(with_functions({"web": echo}), Counting(chat))
    [*map(simulation.case, range(FIRST_AIMED))]
    assert next(runs) == 0
    [*map(simulation.case, range(100))]
    assert next(runs) == 1 + 2


def test_breakpoint_stops_only_in_the_run_of_the_seed(monkeypatch):
    class Stopping(Calls):
        def setup(self, client):
            breakpoint()  # noqa: T100

    stops = count()
    monkeypatch.setattr("sys.breakpointhook", stops.__next__)
    Simulation(with_functions({"web": echo}), Stopping(chat), faults=["hold"]).run(FIRST_AIMED + 1)
    assert next(stops) == 1


def test_each_search_surveys_the_code_anew(monkeypatch):
    simulation = chatting(faults=["hold"])
    simulation.case(FIRST_AIMED + 1)
    monkeypatch.setattr(chat, "__defaults__", (10, 0))
    simulation.search(FIRST_AIMED)
    assert max(fault.nth for seed in sweeping(20) for fault in simulation.case(seed).plan) == 20


@pytest.mark.parametrize("faults", [None, [], ["hold"], ["crash", "pause"]])
def test_each_seed_makes_a_request_but_need_not_have_a_custom_fault(faults):
    class Rare(CustomFault):
        strikes = 1

        def strike(self, draw):
            pass

    simulation = Simulation(Hosts(Storing), Asks, Rare, faults=faults)
    names = Counter(step.name for seed in range(40) for step in simulation.case(seed).subject.custom)
    assert names["Asks"] == 40 > names["Rare"] > 0
