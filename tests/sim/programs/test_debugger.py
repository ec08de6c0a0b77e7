"""pdb stops in a program, talks to the terminal, and leaves the run as it is."""

import os
import pty
import re
import select
import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow
SERVER = """\
import os, socket, threading, time


def answer(connection):
    secret = 1234
    if os.environ.get("STOP"): breakpoint()
    with connection, open("/data/log", "a") as log:
        print("answering")
        log.write("x")
        connection.sendall(b"k")


with socket.create_server(("", 7000)) as server:
    while True:
        threading.Thread(target=answer, args=server.accept()[:1]).start()
"""
SIMULATION = """\
import pathlib, socket
from quorker_sim import Programs, Simulation, Workload


def ask():
    with socket.create_connection(("web", 7000)) as connection:
        return connection.recv(1)


class Users(Workload):
    requests = 1

    def request(self, client, draw):
        for _ in range(2):
            yield client.call(ask)


simulation = Simulation(Programs({"web": "server.py"}), Users, faults=[])


def test_replay():
    pathlib.Path("story").write_text(simulation.run(0).check().outline(full=True))


if __name__ == "__main__":
    test_replay()
"""
PYTEST = ("-m", "pytest", "-q", "-p", "no:cacheprovider", "test_web.py")
LOOK = "p secret * 1001, socket.gethostname()\n"
SEEN = "(1235234, 'web')"


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    folder = tmp_path_factory.mktemp("project")
    (folder / "server.py").write_text(SERVER)
    (folder / "test_web.py").write_text(SIMULATION)
    return folder


def debug(project, *arguments, typed="", **variables):
    """Return the output of Python, and the story that the test has written."""
    (project / "story").unlink(missing_ok=True)
    done = subprocess.run(
        [sys.executable, *arguments],
        cwd=project,
        env={**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", **variables},
        input=typed,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=200,
        check=False,
    )
    return done.stdout, (project / "story").read_text() if (project / "story").exists() else None


@pytest.fixture(scope="module")
def story(project):
    output, story = debug(project, "test_web.py")
    assert story.count("prints: answering") >= 1, output
    return story


@pytest.mark.parametrize(
    ("arguments", "first", "stop"),
    [
        (("test_web.py",), "", "1"),
        (PYTEST, "", "1"),
        ((*PYTEST, "--trace"), "b server.py:8\nc\n", ""),
        (("-m", "pdb", "test_web.py"), "b server.py:8\nc\n", ""),
    ],
    ids=["breakpoint", "breakpoint in pytest", "pytest --trace", "python -m pdb"],
)
def test_debugger_stops_in_each_request_and_the_story_stays(project, story, arguments, first, stop):
    typed = first + f"{LOOK}n\nn\nl\nw\nc\n{LOOK}c\n" * 2  # The story needs a second run.
    output, told = debug(project, *arguments, typed=typed, STOP=stop)
    assert output.count(f"(Pdb) {SEEN}") == 4, output
    assert told == story


def test_breakpoint_that_is_set_at_a_prompt_stops_other_threads(project, story):
    typed = "b 10\n" + "os.environ.pop('STOP')\nc\nc\nprint(secret + 1)\nc\n" * 2
    output, told = debug(project, "test_web.py", typed=typed, STOP="1")
    assert len(re.findall(r"server.py\(10\)answer", output)) == 4, output
    assert "(Pdb) 1235" in output
    assert told == story


def test_replay_command_has_a_prompt(project):
    replay = "-m", "quorker", "sim", "replay", "--simulation", "test_web.py", "--seed", "0"
    output, _ = debug(project, *replay, typed=f"{LOOK}c\n" * 9, STOP="1")
    assert output.count(f"(Pdb) {SEEN}") == 2, output


@pytest.mark.parametrize("arguments", [("test_web.py",), PYTEST], ids=["python", "pytest"])
def test_quitting_ends_the_run_without_a_verdict(project, arguments):
    output, told = debug(project, *arguments, typed="q\ny\n", STOP="1")
    assert "KeyboardInterrupt" in output
    assert "Violation" not in output
    assert told is None


def answer_late(terminal, answer):
    """Wait for a prompt and three looks of the simulator, and return the output until then."""
    output = b""
    while output.partition(b"(Pdb)")[2].count(b"<look>") < 3:
        assert select.select([terminal], [], [], 60)[0], output
        output += os.read(terminal, 4096)
        assert len(output) < 3_000, output
    os.write(terminal, answer)
    return output


def test_time_at_the_prompt_of_a_terminal_is_no_hang(project):
    (project / "patient.py").write_text("""
import functools, os, test_web
from quorker_sim.stack_engine import threads
real, write = threads.is_in_debugger, functools.partial(os.write, 1)
threads.is_in_debugger = lambda frame: not real(frame) or write(b"<look>")
threads.PATIENCE_SECONDS = 0.2
test_web.simulation.run(0).check()
""")
    terminal, theirs = pty.openpty()
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), theirs)
    environment = {**os.environ, "STOP": "1", "TERM": "xterm"}
    with subprocess.Popen([sys.executable, "patient.py"], cwd=project, env=environment, **streams) as child:
        os.close(theirs)
        try:
            answer_late(terminal, b"os.environ.pop('STOP') and secret * 1001\r")
            assert b"1235234" in answer_late(terminal, b"c\r")
            assert child.wait(100) == 0
        finally:
            child.kill()
            os.close(terminal)


def test_next_gets_past_an_await_of_an_async_function(project):
    (project / "awaiting.py").write_text("""\
import asyncio, test_web
async def wait():
    breakpoint()
    await asyncio.sleep(0.1)
    return 1
test_web.ask = wait
test_web.simulation.run(0).check()
""")
    output, _ = debug(project, "awaiting.py", typed="n\nn\nc\nc\n")
    assert "awaiting.py(5)wait()" in output
    assert "quorker_sim" not in output, output
