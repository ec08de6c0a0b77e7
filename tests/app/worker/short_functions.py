"""A task for runs, whose arguments say what it does. Each start is recorded in a file."""

import ctypes
import os

from quorker import NO_RETRY, App, current_job

app = App("short")


@app.task(timeout=600, retry=NO_RETRY)
def act(starts, number, action=""):
    with open(starts, "a") as file:
        file.write(f"{number}\n")
    assert "LEFT_BEHIND" not in os.environ
    os.environ["LEFT_BEHIND"] = "yes"
    if action == "die":
        os._exit(7)
    if action == "fail":
        raise ValueError(number)
    if action == "hang":
        ctypes.PyDLL(None).sleep(600)  # This blocks the whole interpreter.
    current_job.log(f"line {number}")
    return [number, current_job.attempt, os.getpid()]
