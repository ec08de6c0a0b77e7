"""Sync functions for `test_worker_processes.py`, whose worker processes import them from here."""

import atexit
import ctypes
import importlib
import os
import signal
import subprocess
import sys
import threading
import time
import warnings
from pathlib import Path


def process_id():
    return os.getpid()


def import_late(how):
    os.environ["BEFORE"] = "job"
    if how == "statement":
        __import__("late_settings")
    else:
        importlib.import_module("late_settings")
    os.environ["AFTER"] = "job"


def read_settings():
    return {
        "environment": [os.environ.get(name) for name in ("BEFORE", "API_KEY", "UNWANTED", "AFTER")],
        "handler": signal.getsignal(signal.SIGUSR1) is signal.SIG_IGN,
        "filter": any(message and message.pattern == "noise" for _, message, *_ in warnings.filters),
    }


def query_database(max_age, then_drop):
    """Return whether the connection was open at the start of the job."""
    import django
    from django.conf import settings
    from django.db import connection

    if not settings.configured:
        database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "db", "CONN_MAX_AGE": max_age}
        settings.configure(DATABASES={"default": database})
        django.setup()
    was_open = connection.connection is not None
    connection.cursor().execute("SELECT 1")
    connection.is_usable = lambda: not then_drop  # the backend for SQLite never checks
    if then_drop:
        connection.connection.close()
    return was_open


def register_exit_handler(file, leaves_thread):
    def flush():
        time.sleep(1.2)  # longer than leftover threads may delay the exit
        with Path(file).open("a") as flushed:
            flushed.write("flushed")

    atexit.register(flush)
    if leaves_thread:
        threading.Thread(target=time.sleep, args=(600,)).start()


def never_exit():
    atexit.register(time.sleep, 600)


def fork_twice(file):
    """The second fork writes to a file that the first one has opened."""
    if not os.fork():
        with Path(file).open("wb", buffering=0) as report:
            if not os.fork():
                report.write(b"blocked: %d" % len(signal.pthread_sigmask(signal.SIG_BLOCK, [])))
                os._exit(0)
            os.wait()
        os._exit(0)
    os.wait()


def start_programs(alive, then):
    """Each program holds the pipe `alive` open, in its own process group or session."""
    pipe = os.open(alive, os.O_WRONLY)
    subprocess.Popen(["sleep", "600"], pass_fds=[pipe], process_group=0)
    if then == "hang":
        subprocess.run(["sh", "-c", "sleep 600 &"], pass_fds=[pipe], process_group=0, check=True)
        subprocess.Popen(["sh", "-c", "sleep 600; true"], pass_fds=[pipe], start_new_session=True)
    os.write(pipe, b"started\n")
    if then == "die":
        os._exit(1)
    time.sleep(600)


def die_of(number):
    os.kill(os.getpid(), number)
    time.sleep(600)


def die_after_a_fork_in_c():
    if not ctypes.PyDLL(None).fork():
        time.sleep(600)
    os._exit(7)


def fail_after_signal(number):
    os.kill(os.getpid(), number)
    sys.exit("its program has ended")
