"""The app of the outbox campaign. It has one outbox for each framework, in the same PostgreSQL."""

import os
import signal
from pathlib import Path

from quorker import App, current_job

FOLDER = Path(os.environ["CAMPAIGN_FOLDER"])
app = App("shop", imports=["with_django", "with_sqlalchemy"])


def write(ledger, *words):
    """Append one line. A kill cannot tear a single small write."""
    with (FOLDER / ledger).open("ab", buffering=0) as file:
        file.write(" ".join(map(str, words)).encode() + b"\n")


@app.task
async def fulfil(order: str) -> None:
    write("runs", order, current_job.id)


def with_traps(framework, delete):
    """Return a table's `delete` that kills or freezes its relay first if the campaign asks for it.
    Between the enqueue and the delete, a random kill would seldom hit."""

    def trapped(table, rows):
        for name in ("SIGKILL", "SIGSTOP"):
            try:
                (FOLDER / f"{framework}.{name}").rename(FOLDER / f"trapped.{os.getpid()}")
            except FileNotFoundError:
                continue
            os.kill(os.getpid(), signal.Signals[name])
        delete(table, rows)

    return trapped
