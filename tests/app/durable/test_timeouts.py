"""The timeout of a step in a worker process."""

import os
import signal
import threading

import pytest

from quorker.durable.step_calls import call_interrupted
from quorker.worker.child import WorkerPipe
from quorker.worker.child_protocol import pack_frame


def test_timeout_does_not_interrupt_a_message_that_is_being_sent_to_the_worker():
    (read_fd, write_fd), payload, received = os.pipe(), bytes(1 << 22), []

    def interrupt_and_read():
        with open(read_fd, "rb") as file:
            first = file.read(1)
            signal.pthread_kill(threading.main_thread().ident, signal.SIGALRM)
            received.append(len(first + file.read()))

    def send_and_wait():
        WorkerPipe(read_fd, write_fd).send("request", payload)
        threading.Event().wait(60)

    (reader := threading.Thread(target=interrupt_and_read)).start()
    with pytest.raises(TimeoutError):
        call_interrupted(3600, send_and_wait, TimeoutError())
    os.close(write_fd)
    reader.join()
    assert received == [len(pack_frame("request", payload))]
