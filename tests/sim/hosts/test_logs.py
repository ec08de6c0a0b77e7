"""What a `Host` logs goes into the story, and is not printed."""

import logging
import subprocess
import sys
from logging.handlers import BufferingHandler

import pytest

from quorker_sim import Host, Hosts, Simulation, Workload
from quorker_sim.cases.subjects import CustomStep
from quorker_sim.world.units import MS
from tests.support.changed_cases import changed

log = logging.getLogger("test_logs")


class Asks(Workload):
    requests = 1

    def request(self, client, draw):
        yield client.ask(2, "hello")


def logged_by(act, workload=Asks):
    """Return the lines of the story for what a host logs in one request."""

    class Node(Host):
        def on_message(self, source, message): ...

        def on_request(self, request, reply):
            act(self)
            reply("ok")

    simulation = Simulation(Hosts(Node, Node), workload, faults=[])
    case = changed(simulation.case(0), custom=(CustomStep(100 * MS, workload.__name__, 1),))
    run = simulation.run_with_story(case)
    assert run.violation is None
    return [(each.lane, each.text) for each in run.story.events if each.text.startswith("logs: ")]


@pytest.mark.parametrize("has_handlers", [True, False])
def test_record_goes_into_the_story_instead_of_a_stream(has_handlers, caplog, capsys, monkeypatch):
    monkeypatch.setattr(log, "propagate", has_handlers)
    assert logged_by(lambda host: log.warning("n%d is late", host.id)) == [("n2", "logs: n2 is late")]
    assert (caplog.records, capsys.readouterr().err) == ([], "")


def test_workload_and_test_log_as_usual(caplog):
    class Logs(Asks):
        def check(self, client):
            log.warning("in the workload")

    assert logged_by(lambda _: None, Logs) == []
    log.warning("in the test")
    assert caplog.messages == ["in the workload", "in the test"]


def test_handler_that_does_more_than_printing_gets_the_record(monkeypatch):
    monkeypatch.setattr(log, "handlers", [handler := BufferingHandler(10)])
    logged_by(lambda _: log.error("kept"))
    assert [each.funcName for each in handler.buffer] == ["<lambda>"]


def test_wrong_format_raises_no_error():
    [(_, text)] = logged_by(lambda _: log.warning("%d items", "no"))
    assert text.startswith("logs: %d items (cannot be formatted: TypeError(")


def test_message_of_several_lines_takes_one_line():
    assert logged_by(lambda _: log.warning("one\ntwo\n")) == [("n2", r"logs: one\ntwo")]


TALKER = """
import logging
from quorker_sim import Host, Hosts, Simulation, Workload

logging.basicConfig(level=logging.INFO)


class Node(Host):
    def on_message(self, source, message): ...

    def on_request(self, request, reply):
        logging.debug("a detail")
        logging.info("got %s", request)
        raise AssertionError("gives up")


class Asks(Workload):
    def request(self, client, draw):
        yield client.ask(1, "hello")


simulation = Simulation(Hosts(Node), Asks, faults=[])
"""


@pytest.mark.slow
def test_commands_let_the_file_of_the_simulation_set_the_level(tmp_path):
    def output_of(*words):
        command = [sys.executable, "-m", "quorker", "sim", *words]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False, timeout=120)
        return done.stdout + done.stderr

    (tmp_path / "talker.py").write_text(TALKER)
    output_of("test", "talker.py", "--runs", "1", "--jobs", "1", "--to", "found.toml")
    story = output_of("replay", "found.toml", "--trace")
    assert "logs: got hello" in story
    assert ("a detail" in story, "INFO:" in story) == (False, False)


def test_outline_of_a_failure_has_the_errors():
    class Failing(Host):
        def on_message(self, source, message): ...

        def on_request(self, request, reply):
            try:
                int(request)
            except ValueError:
                log.exception("bad request")
            raise AssertionError("gives up")

    outline = Simulation(Hosts(Failing, Failing), Asks, faults=[]).search(20).failure.outline()
    assert "logs: bad request: ValueError(" in outline
