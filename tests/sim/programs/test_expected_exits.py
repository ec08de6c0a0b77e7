"""The class of a handled error does not excuse a program that dies of it without a fault."""

import asyncio
import logging
import sys
from contextlib import closing

import pytest

from quorker_core.errors import InvalidInput
from quorker_sim import Programs, Simulation, Workload
from quorker_sim.cases.subjects import CustomStep
from quorker_sim.world.units import MS
from tests.support.changed_cases import changed
from tests.support.function_hosts import with_functions

pytestmark = pytest.mark.slow

WORKING = "programs work without faults"


async def serve():
    """Log the word `bad`, and end at the words `fatal`, `full` and `exit`."""
    words = asyncio.Queue()

    async def handle(reader, writer):
        with closing(writer):
            words.put_nowait(await reader.readline())

    with closing(await asyncio.start_server(handle, port=7)):
        while True:
            word = await words.get()
            try:
                int(word if word == b"bad\n" else 0)
            except ValueError:
                logging.getLogger("web").exception("bad input")
            if word == b"fatal\n":
                raise ValueError("no byte")
            if word == b"full\n":
                raise MemoryError
            if word == b"exit\n":
                sys.exit(1)


async def say(word):
    _, writer = await asyncio.open_connection("web", 7)
    with closing(writer):
        writer.write(word.encode() + b"\n")


def run_of(*words, main=serve, after_fault=False, **options):
    class Script(Workload):
        def request(self, client, draw):
            if after_fault:
                yield self.cluster.inject("client-pause", 2, ms=1)
            for word in words:
                yield client.call(say, word)
                yield self.cluster.sleep(300)

    simulation = Simulation(with_functions({"web": main}, **options), Script, faults=[])
    return simulation.run(changed(simulation.case(0), custom=(CustomStep(500 * MS, "Script", 1),)))


def test_declared_class_excuses_the_log_but_not_the_exit():
    run_of("bad", expected_errors=[ValueError]).check()
    violation = run_of("bad", "fatal", expected_errors=[ValueError]).violation
    assert violation.oracle == WORKING
    assert "web ends with ValueError('no byte') at test_expected_exits.py" in violation.detail
    assert violation.detail.endswith("name the class in the `expected_exits` of Programs")


@pytest.mark.parametrize("declared", [[ValueError], Exception])
def test_expected_exit_restarts_the_host_and_is_an_expected_error_too(declared):
    run = run_of("bad", "fatal", "good", expected_exits=declared).check()
    assert all(call.ok for call in run.history)


def test_expected_error_may_end_a_program_after_a_fault():
    assert run_of("fatal", "good", after_fault=True, expected_errors=[ValueError]).check().history[-1].ok


@pytest.mark.parametrize("option", ["expected_errors", "expected_exits"])
def test_system_exit_can_be_declared_in_either_list(option):
    run_of("exit", "good", **{option: [SystemExit]}).check()


@pytest.mark.parametrize("word", ["exit", "full"])
def test_declared_exit_excuses_no_later_exit_of_another_class(word):
    run = run_of(word, "fatal", expected_errors=[ValueError, SystemExit], expected_exits=[MemoryError])
    assert "ends with ValueError" in run.violation.detail


def test_failed_start_is_excused_but_excuses_no_later_exit():
    def failing_once():
        errors = [ValueError("no table yet")]

        async def main():
            if errors:
                raise errors.pop()
            await serve()

        return main

    run_of("good", main=failing_once(), expected_errors=[ValueError]).check()
    assert "no byte" in run_of("fatal", main=failing_once(), expected_errors=[ValueError]).violation.detail


@pytest.mark.parametrize("given", [[500], "KeyError"])
def test_expected_exits_must_be_classes(given):
    with pytest.raises(InvalidInput, match=r"expected_exits has .*: pass classes of errors"):
        Programs({"web": "main.py"}, expected_exits=given)
