"""The pipes of `os.pipe` work with threads, `select` and event loops."""

import asyncio
import fcntl
import os
import select
import selectors
import termios
import threading
import time
from array import array
from multiprocessing import Pipe

import pytest

from tests.sim.programs.running import run_call, value_of

pytestmark = pytest.mark.slow


def wait_in_selector(reader):
    with selectors.DefaultSelector() as selector:
        selector.register(reader, selectors.EVENT_READ)
        assert selector.select(5)


async def wait_in_loop(reader):
    asyncio.get_running_loop().add_reader(reader, (ready := asyncio.Event()).set)
    await ready.wait()


WAITS = {
    "read": lambda _: None,
    "select": lambda reader: select.select([reader], [], [], 5),
    "selectors": wait_in_selector,
    "asyncio": lambda reader: asyncio.run(wait_in_loop(reader)),
}


@pytest.mark.parametrize("wait", WAITS.values(), ids=WAITS)
def test_thread_wakes_another_through_a_pipe(wait):
    def call():
        reader, writer = os.pipe()
        began = time.monotonic()
        assert select.select([reader], [writer], [], 0) == ([], [writer], [])
        threading.Timer(2, os.write, (writer, b"x")).start()
        wait(reader)
        return os.read(reader, 9), round(time.monotonic() - began)

    assert value_of(call) == (b"x", 2)


def test_files_of_a_pipe_pass_more_than_it_holds():
    def write(writer):
        with open(writer, "w") as file:
            file.writelines(f"{number}\n" for number in range(50_000))

    def call():
        reader, writer = os.pipe()
        threading.Thread(target=write, args=(writer,)).start()
        with os.fdopen(reader) as file:
            return [*map(int, file)] == [*range(50_000)]

    assert value_of(call)


def error_of(call, *args):
    with pytest.raises(OSError) as caught:  # noqa: PT011
        call(*args)
    return caught.value.errno


def limits_of_a_pipe():
    reader, writer = os.pipe()
    os.set_blocking(reader, False)
    fcntl.fcntl(writer, fcntl.F_SETFL, os.O_NONBLOCK)
    seen = [os.get_blocking(writer), error_of(os.read, reader, 1), error_of(os.read, writer, 1)]
    seen += [os.write(writer, bytes(100_000)), error_of(os.write, writer, b"x")]
    seen += [select.select([], [writer], [], 0)[1], error_of(os.lseek, reader, 0, 0)]
    copy = os.dup(reader)
    os.close(reader)
    seen += [os.get_blocking(copy), os.read(copy, 1), error_of(os.write, writer, bytes(4_096))]
    os.close(copy)
    seen.append(error_of(os.write, writer, b"x"))
    os.close(writer)
    return [*seen, error_of(os.close, writer)]


def vectors_and_ioctl():
    reader, writer = os.pipe()
    seen = [os.writev(writer, [b"ab", b"", array("H", [1, 2])])]
    count = array("i", [0, 7])
    seen += [fcntl.ioctl(reader, termios.FIONREAD, count, False), [*count]]
    seen += [fcntl.ioctl(reader, termios.FIONREAD, count), [*count]]
    seen += [fcntl.ioctl(writer, termios.FIONREAD, each) for each in (bytes(4), "    ")]
    buffers = [bytearray(1), array("H", [0]), bytearray(5)]
    seen += [os.readv(reader, buffers), [*map(bytes, buffers)]]
    seen += [fcntl.ioctl(reader, termios.FIONBIO, array("i", [1])), error_of(os.readv, reader, buffers)]
    seen += [fcntl.ioctl(reader, termios.FIONBIO, bytes(4)), os.get_blocking(reader)]
    seen += [fcntl.ioctl(reader, termios.FIOCLEX), error_of(fcntl.ioctl, reader, termios.FIONREAD)]
    seen.append(error_of(fcntl.ioctl, reader, termios.TIOCGWINSZ, bytes(8)))
    os.close(reader)
    os.close(writer)
    return seen


@pytest.mark.parametrize("use", [limits_of_a_pipe, vectors_and_ioctl])
def test_pipe_acts_like_a_real_one(use):
    assert value_of(use) == use()


def test_async_function_may_read_a_pipe_but_not_wait_for_it():
    async def call():
        reader, writer = os.pipe()
        os.write(writer, b"x")
        assert os.read(reader, 1) == b"x"
        os.read(reader, 1)

    assert "blocks its event loop in a pipe" in run_call(call).violation.detail


def test_pipe_of_multiprocessing_stays_real():
    def call():
        reader, writer = Pipe(duplex=False)
        with reader, writer:
            writer.send([1, 2])
            return reader.recv()

    assert value_of(call) == [1, 2]


def test_finalizer_that_closes_a_pipe_after_the_run_is_not_reported(monkeypatch):
    class Trigger:
        def __init__(self):
            self.number, self.cycle = os.pipe()[0], self

        def __del__(self):
            seen.append("finalized")
            os.close(self.number)

    seen = []
    monkeypatch.setattr("sys.unraisablehook", seen.append)
    value_of(lambda: Trigger().number)
    assert seen == ["finalized"]
