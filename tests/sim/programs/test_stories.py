"""Tests the lines of HTTP messages, and the ways to the lines that a story leaves out."""

import pickle
import re
import shlex
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest

from quorker_core.errors import InvalidInput
from quorker_sim import Simulation, Violation, Workload
from quorker_sim.simulation.simulation import simulation_at
from tests.sim.programs.running import run_call, run_script
from tests.support.function_hosts import with_functions

OK = b"HTTP/1.1 200 OK\r\n"


def exchange(parts, *, method=b"GET", fault=None):
    """Return the messages in the outline of one request. A number in `parts` is a pause."""

    def server():
        with socket.create_server(("0.0.0.0", 80)) as listener, listener.accept()[0] as peer:
            with peer.makefile("rb") as request:
                while request.readline().strip():
                    pass
            for part in parts:
                peer.sendall(part) if isinstance(part, bytes) else time.sleep(part)

    def ask():
        with socket.create_connection(("web", 80)) as peer:
            for part in (method + b" /a?b HTTP/1.1\r\n", b"Host: web\r\n", b"\r\n"):
                peer.sendall(part)
            while peer.recv(10_000):
                pass

    def script(cluster, client):
        if fault:
            cluster.inject(fault[0], "web", step=fault[1], ms=20)
        yield client.call(ask)

    story = run_script(script, {"web": server}).check().outline()
    assert "differs from the first run" not in story
    request, *answer = re.findall(r"-> \w+ (.*)", story)
    assert request == f"{method.decode()} /a?b"
    return answer


@pytest.mark.parametrize(
    ("parts", "lines"),
    [
        ([OK, b"Content-Length: 3\r\n\r\n", b"a", b"\x1b\n"], [r"200 OK 'a\x1b\n'"]),
        ([OK, b"Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n", b"1\r\nb\r\n0\r\n\r\n"], ["200 OK 'ab'"]),
        ([OK, b"\r\n", b"x" * 30_000], [f"200 OK '{'x' * 80}'…"]),
        ([b"HTTP/1.1 100 Continue\r\n\r\n", OK, b"\r\n"], ["100 Continue", "200 OK"]),
        ([b"HTTP/1.1 101 Switching\r\n\r\n", b"a"], ["101 Switching", "'a'"]),
        ([OK, b"\r\n", 0.2, b"a"], ["200 OK 'a'", "more of 200 OK: 'a'"]),
        ([OK, b"Content-Length: 3\r\n\r\na"], ["200 OK 'a', unfinished after 39 bytes"]),
    ],
)
def test_http_message_is_one_line(parts, lines):
    assert exchange(parts) == lines


def test_answer_to_head_is_complete_without_a_body():
    assert exchange([OK, b"Content-Length: 3\r\n\r\n"], method=b"HEAD") == ["200 OK"]


def test_http_message_that_a_fault_cuts_says_so():
    (line,) = exchange([OK + b"\r\n" + bytes(5_000)], fault=("crash", "mid-send"))
    assert re.fullmatch(r"200 OK.*, unfinished after \d+ bytes", line)


CHATTY = """
import time
from quorker_sim import Programs, Simulation, Workload

def chatter():
    for number in range(30):
        time.sleep(0.01)
        print("line", number)

class Failing(Workload):
    def setup(self, client):
        yield client.call(time.sleep, 0.5)
        assert False, "wrong"

    def request(self, client, draw):
        yield client.call(int)

simulation = Simulation(Programs({"web": "chatty_sim:chatter"}), Failing, faults=[])
"""


def test_failure_of_an_unnamed_simulation_names_a_call_for_all_lines(tmp_path):
    class Failing(Workload):
        def request(self, client, draw):
            assert (yield client.call(int)).value

    (main := tmp_path / "main.py").write_text("print('banner')")
    simulation = Simulation(with_functions({"web": main}), Failing, faults=[])
    with pytest.raises(Violation) as raised:
        simulation.run(0).check()
    story, again = raised.value.__notes__
    full = eval(again.removeprefix("Again: ") + re.search(r"add (\S+) to the call below", story)[1])
    assert ("banner" in story, "banner" in full) == (False, True)


def printed_by(command):
    words = [sys.executable, "-m", *shlex.split(command)]
    return subprocess.run(words, capture_output=True, encoding="utf-8", check=False, timeout=120).stdout


@pytest.mark.slow
def test_each_entrance_names_a_way_to_all_lines_that_works(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    Path("chatty_sim.py").write_text(CHATTY)
    run = simulation_at("chatty_sim.py:simulation").run(0)
    full = eval("run." + run.outline().partition("To see all lines, call ")[2])
    assert (full.count("prints: line"), run.outline().count("prints: line")) == (30, 6)

    with pytest.raises(Violation, match="add --full to the command `quorker sim replay` below") as raised:
        run.check()
    again = raised.value.__notes__[-1].removeprefix("Again: ")
    assert "To see all lines, add --full to this command" in printed_by(again)
    assert full in printed_by(f"{again} --full")

    command = re.search(r"To see all lines, run: (.*)", printed_by("quorker sim test chatty_sim.py"))[1]
    assert full in printed_by(command)


def told(message, **options):
    """Return the words for the parts of one message."""

    def server():
        with socket.create_server(("0.0.0.0", 80)) as listener, listener.accept()[0] as peer:
            while peer.recv(999):
                pass

    def send():
        with socket.create_connection(("web", 80)) as connection:
            connection.sendall(message)

    return re.findall(r"-> web (.*)", run_call(send, {"web": server}, **options).check().outline())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("message", "decode", "words"),
    [
        (bytes(range(128, 228)), None, "100 bytes"),
        (b"\0\0\0\2{}", None, r"'\x00\x00\x00\x02{}'"),
        (pickle.dumps({"term": 1}), pickle.loads, "{'term': 1}"),
        (b"text", lambda _: None, "'text'"),
        (b"\x1b[2J\n", bytes.decode, r"\x1b[2J\n"),
        (b"a" * 300, bytes.decode, "a" * 200 + "…"),
        (b"?", lambda _: 1 / 0, "1 byte, for which `decode` raises ZeroDivisionError('division by zero')"),
    ],
)
def test_message_is_told_as_text_by_its_size_or_by_the_decoder(message, decode, words, monkeypatch):
    monkeypatch.setattr("quorker_sim.programs.network.tcp.PARTIAL_WRITES", 0)
    assert told(message, decode=decode) == [words]


@pytest.mark.slow
def test_decoder_gets_the_whole_message_that_is_sent_in_parts(monkeypatch):
    monkeypatch.setattr("quorker_sim.programs.network.tcp.PARTIAL_WRITES", 1)
    first, *rest = told(pickle.dumps([*range(5)]) + bytes(9_000), decode=pickle.loads)
    assert first == "the start of [0, 1, 2, 3, 4]"
    assert rest
    assert all(re.match(r"\d+ more byte", each) for each in rest)


def test_decoder_must_be_a_function():
    with pytest.raises(InvalidInput, match="decode is 'json': pass a function"):
        with_functions({"web": int}, decode="json")
