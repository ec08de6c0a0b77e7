"""Does the duties of a container's first process: reaps orphans and passes signals on."""

from __future__ import annotations

import os
import signal
from typing import Final

PASSED_ON: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)


def continue_in_child() -> None:
    """If this is process 1, fork and return only in the child. The parent forwards signals, reaps
    orphans, and exits with the child's exit code.

    Processes that tasks leave behind become children of process 1, and stay as zombies until it
    waits for them. Call this before any thread starts.
    """
    if os.getpid() != 1:
        return
    signal.pthread_sigmask(signal.SIG_BLOCK, PASSED_ON)
    child = os.fork()
    if child:
        for number in PASSED_ON:
            signal.signal(number, lambda number, _: os.kill(child, number))
    else:
        os.setsid()  # the terminal sends Ctrl-C to process 1 alone, which passes it on
    signal.pthread_sigmask(signal.SIG_UNBLOCK, PASSED_ON)
    if child:
        os._exit(_reap_until_end_of(child))


def _reap_until_end_of(child: int) -> int:
    while True:
        ended, status = os.wait()
        if ended == child:
            code = os.waitstatus_to_exitcode(status)
            return code if code >= 0 else 128 - code
