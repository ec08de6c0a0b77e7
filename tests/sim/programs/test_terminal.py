"""A program has no terminal, even if its test has one."""

import errno
import fcntl
import io
import os
import sys
import termios
from pathlib import Path

import pytest

from tests.sim.programs.running import run_call, value_of

pytestmark = pytest.mark.slow

STORED = {"open": os.open}  # The simulator does not replace this reference.


def error_of(function, *args, **named):
    try:
        function(*args, **named)
    except (OSError, termios.error) as error:
        return error.args[0]


@pytest.fixture
def terminal(monkeypatch):
    """Put the test's standard input at a new terminal. Other streams would hide pytest's output."""
    controller, device = os.openpty()
    before = os.dup(0)
    os.dup2(device, 0)
    with open(0, closefd=False) as stream:
        for name in ("stdin", "__stdin__"):
            monkeypatch.setattr(sys, name, stream)
        yield
    os.dup2(before, 0)
    for each in (controller, device, before):
        os.close(each)


def test_every_way_to_open_the_terminal_fails_as_on_a_server(tmp_path):
    (tmp_path / "link").symlink_to("/dev/tty")

    def open_all():
        paths = ["/dev/tty", b"/dev/tty", Path("/dev/tty"), "/dev/../dev//tty", tmp_path / "link"]
        ways = [(each, mode) for each in (open, io.FileIO) for mode in ("r", "w", "r+")]
        ways += [(each, flags) for each in (os.open, STORED["open"]) for flags in (os.O_RDONLY, os.O_RDWR)]
        folder = os.open("/dev", os.O_RDONLY)
        errors = {error_of(os.open, "tty", os.O_RDWR, dir_fd=folder)}
        os.close(folder)
        return errors | {error_of(way, path, mode) for way, mode in ways for path in paths}

    assert value_of(open_all) == {errno.ENXIO}


def test_a_shared_module_cannot_open_the_terminal_while_it_is_imported(tmp_path, monkeypatch):
    """The system's error would be the same in CI, but it has no further frame."""
    (tmp_path / "opens_terminal.py").write_text("open('/dev/tty')")
    monkeypatch.syspath_prepend(tmp_path)

    def load():
        with pytest.raises(OSError, match="/dev/tty") as caught:
            __import__("opens_terminal")
        return caught.value.errno, caught.traceback[-1].name

    assert value_of(load) == (errno.ENXIO, "fail_to_open")


def ask():
    streams = (sys.stdin, sys.stdin.buffer, sys.__stdin__)
    errors = {error_of(each, 0) for each in (os.get_terminal_size, os.ttyname, termios.tcgetattr)}
    errors.add(error_of(fcntl.ioctl, sys.stdin, termios.TIOCGWINSZ, bytes(8)))
    return {os.isatty(0), *(each.isatty() for each in streams)}, errors


@pytest.mark.parametrize("function", [ask, f"{__name__}:ask"])
def test_the_standard_streams_are_no_terminal(terminal, function):
    (call,) = run_call(function).check().history
    assert call.value == ({False}, {errno.ENOTTY})
    assert ask() == ({True}, {None})
