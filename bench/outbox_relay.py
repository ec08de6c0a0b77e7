"""Measures the outbox on PostgreSQL with three members: the rows per second of the relays, and the
time from a commit to the start of its job, also behind waiting jobs and behind waiting rows."""

import asyncio
import os
import statistics
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

import sqlalchemy as sa
from rounds import Round, measure_rounds, parser_of, table
from servers import ENVIRONMENT, members, postgres, started

from quorker import App
from quorker.contrib.sqlalchemy import Outbox
from quorker.jobs import Call
from quorker_jepsen_like.waiting import until

ROWS: Final = 5_000
SAMPLES: Final = 20

app = App("bench")
metadata = sa.MetaData()
if url := os.environ.get("BENCH_DATABASE"):  # This process is a worker.
    Outbox(app, sa.create_engine(url), metadata)


@app.task(queue="urgent")
async def note_start(path: str) -> None:
    os.symlink(str(time.time()), path)  # A link appears together with its text.


@app.task
async def nap() -> None:
    await asyncio.sleep(0.1)


class Producer:
    """Commits rows, and waits for what becomes of them."""

    def __init__(self, engine: sa.Engine, folder: Path) -> None:
        self._engine = engine
        self._outbox = Outbox(App(app.name), engine, metadata)
        self._started = folder / "started"
        metadata.create_all(engine)

    def commit(self, call: Call[Any], count: int = 1) -> float:
        """Return the time at which the commit began."""
        with self._engine.begin() as connection:
            for _ in range(count):
                self._outbox.add(connection, call)
            return time.time()

    def rows_per_second(self) -> float:
        began = self.commit(nap.using(queue="unserved").call(), ROWS)
        with self._engine.connect() as connection:
            while connection.execute(self._outbox.table.select().limit(1)).first():
                time.sleep(0.02)
        return ROWS / (time.time() - began)

    def ms_to_start(self) -> float:
        self._started.unlink(missing_ok=True)
        began = self.commit(note_start.call(str(self._started)))
        until(self._started.is_symlink, "the job starts")
        return (float(str(self._started.readlink())) - began) * 1000

    def median_ms_to_start(self) -> float:
        found: list[float] = []
        for sample in range(SAMPLES):  # Spread the commits over the relay's interval.
            time.sleep(self._outbox.poll_seconds * sample / SAMPLES)
            found.append(self.ms_to_start())
        return statistics.median(found)


def measure(_number: int, folder: Path) -> Round:
    for name in ("postgres", "members"):
        (folder / name).mkdir()
    with (
        postgres(folder / "postgres") as database,
        members(folder / "members", 3) as cluster,
        ExitStack() as stack,
    ):
        url = database.url.replace("postgresql:", "postgresql+psycopg:")
        stack.callback((engine := sa.create_engine(url)).dispose)
        producer = Producer(engine, folder)
        own = {"BENCH_DATABASE": url, "PYTHONPATH": str(Path(__file__).absolute().parent)}

        def start_worker() -> None:
            command = [sys.executable, "-m", "quorker", "worker", "outbox_relay:app", "--workers", "4"]
            count = len(app.workers.list()) + 1
            stack.enter_context(started(command, folder, env=ENVIRONMENT | {**cluster.environment} | own))
            until(lambda: len(app.workers.list()) == count, "the worker is up")

        secret = Path(cluster.environment["QUORKER_SECRET_FILE"])
        stack.enter_context(app.connect(*cluster.url.split(","), secret=secret))
        start_worker()
        found: Round = {"ms to start, idle": producer.median_ms_to_start()}
        found["rows per second, 1 relay"] = producer.rows_per_second()
        producer.commit(nap.using(queue="unserved").call(), ROWS)
        found[f"ms to start, behind {ROWS:,} rows"] = producer.ms_to_start()
        app.enqueue_many(nap.call() for _ in range(ROWS))
        found[f"ms to start, behind {ROWS:,} jobs"] = producer.median_ms_to_start()
        app.queues.pause("default")
        for _ in range(3):
            start_worker()
        found["rows per second, 4 relays"] = producer.rows_per_second()
        return found


if __name__ == "__main__":
    print(*table(measure_rounds(parser_of(__doc__, rounds=3).parse_args(), measure)), sep="\n")
