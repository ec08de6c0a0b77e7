"""A task for runs, whose arguments say what it does. Each start is recorded in a file."""

import ctypes
import os
import time
import warnings
from contextvars import ContextVar

from quorker import NO_RETRY, App, current_job

app = App("short")
mark = ContextVar("mark", default=False)


@app.task(timeout=600, retry=NO_RETRY)
def act(starts, number, action=""):
    with open(starts, "a") as file:
        file.write(f"{number}\n")
    assert ("LEFT_BEHIND" in os.environ, mark.get(), os.getcwd() == "/") == (False, False, False)
    warnings.warn("this is raised if the filter below is left behind", ResourceWarning, stacklevel=1)
    os.environ["LEFT_BEHIND"] = "yes"
    mark.set(True)
    os.chdir("/")
    warnings.simplefilter("error", ResourceWarning)
    if action == "die":
        os._exit(7)
    if action == "fail":
        raise ValueError(number)
    if action == "hang":
        ctypes.PyDLL(None).sleep(600)  # This blocks the whole interpreter.
    if action == "nap":
        time.sleep(0.01)
    while action == "wait" and os.path.exists(starts):
        time.sleep(0.01)
    if action == "log":
        current_job.log(f"line {number}")
    if action == "ask":
        assert current_job.is_shutting_down
    return [number, current_job.attempt, bytes(200_000 if action == "large" else 0)]
