"""Fulfils the duties of a container's first process."""

import os
import signal
from contextlib import suppress


def continue_in_child() -> None:
    """If this process has PID 1, as in a container, fork and return only in the child. The parent
    forwards signals, reaps orphans, and exits with the child's exit code.

    Processes that tasks leave behind become children of process 1, and stay as zombies until it
    waits for them. Call this before any thread or process starts.
    """
    if os.getpid() != 1:
        return
    passed_on = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)
    signal.pthread_sigmask(signal.SIG_BLOCK, passed_on)
    child = os.fork()
    if child:
        for number in passed_on:
            signal.signal(number, lambda number, _: os.kill(child, number))
    else:
        os.setsid()  # Otherwise Ctrl-C would arrive twice: directly, and through process 1.
    signal.pthread_sigmask(signal.SIG_UNBLOCK, passed_on)
    if child:
        os._exit(_reap_until_end_of(child))


def _reap_until_end_of(child: int) -> int:
    ended, status = os.wait()
    while ended != child:
        ended, status = os.wait()
    code = os.waitstatus_to_exitcode(status)
    if code >= 0:
        return code
    with suppress(OSError):  # The exit code names the signal too.
        print(f"stopped by signal {-code} ({signal.strsignal(-code)})", flush=True)
    return 128 - code
