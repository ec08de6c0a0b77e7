"""Tasks for `test_real_faults.py`, which send their own worker a signal."""

import os
import signal
from pathlib import Path

from quorker import App

app = App("shop")


class Notes:
    def write(self, what):
        with Path("notes").open("a") as file:
            file.write(f"{what}\n")


notes = Notes()


def strike(name):
    """Send the signal to this process, but only in the first attempt."""
    if name and not Path(name).exists():
        Path(name).write_text(str(os.getpid()))
        signal.raise_signal(signal.Signals[name])  # signal this thread, so that it cannot run any further


@app.task
async def charge(fault):
    notes.write("charged")
    strike(fault)


@app.task
async def publish(fault):
    notes.write("read")
    strike(fault)
    notes.write("written")
