"""Features of the simulator."""

import logging
import os
import socket
import sqlite3
import time
import uuid
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any, Final

import tomli_w

from features.interfaces import Timed, command
from quorker_sim import Host, Hosts, Programs, Simulation, Workload, run

APP: Final = "features.tasks:app"
CHAIN_JOBS: Final = 100  # the longest chain that a scenario allows


def scenarios(size: int) -> Timed:
    """Scenarios with `size` jobs of an App, and the questions about a run."""

    def scenario(options: Callable[[int], dict[str, object]], **cluster: object) -> dict[str, object]:
        enqueue = {"at": "1s", "kind": "enqueue", "task": "plain", "work": "20ms"}
        ops = [{**enqueue, "name": f"job{number}", "using": options(number)} for number in range(size)]
        return {"cluster": {"app": APP, "members": 1, **cluster}, "ops": ops}

    def tell(what: dict[str, object]) -> None:
        run(what).check().tell()

    tenants = {f"t{number}": {"weight": 2} for number in range(size)}
    asked = {
        "plain jobs": scenario(lambda _: {}),
        "chains": scenario(lambda number: {"after": f"job{number - 1}"} if number % CHAIN_JOBS else {}),
        "a batch": scenario(lambda _: {"batch": "import"}),
        "an ordered key": scenario(lambda _: {"ordered": "key"}),
        "tenants with rules": scenario(lambda number: {"tenant": f"t{number}"}, tenants=tenants),
    }
    for name, what in asked.items():
        yield f"run and tell {name}", partial(tell, what)
    done = run(asked["a batch"])
    done.tell()
    yield "jobs", done.jobs
    yield "account", done.account
    for plot in (done.plot_jobs, done.plot_members, done.plot_logs):
        yield plot.__name__, plot
    yield "save_timeline", partial(done.save_timeline, "timeline.html")
    Path("batch.toml").write_text(tomli_w.dumps(asked["a batch"]))
    yield command("sim run batch.toml")
    yield command("sim replay batch.toml")


def commit_rows(size: int) -> None:
    with closing(sqlite3.connect("/data/rows.db", isolation_level=None)) as database:
        database.executescript(
            "PRAGMA journal_mode=WAL; PRAGMA synchronous=NORMAL; CREATE TABLE IF NOT EXISTS t (n)"
        )
        for number in range(size):
            database.execute("INSERT INTO t VALUES (?)", [number])


def compute_in_threads(size: int) -> None:
    with ThreadPoolExecutor(2) as pool:
        [*pool.map(lambda _: sum(abs(number) for number in range(10)), range(size))]


def use_a_pipe(size: int) -> None:
    reading, writing = os.pipe()
    for _ in range(size):
        os.write(writing, b".")
        os.read(reading, 1)


def send_datagrams(size: int) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as sender:
        for _ in range(size):
            sender.sendto(b".", ("server", 8125))


def read_clocks(size: int, clock: Callable[[], float] = time.time) -> None:
    for _ in range(size):
        clock()
        uuid.uuid7()


def replace_files(size: int) -> None:
    for number in range(size):
        Path(f"/data/{number}").write_text(".")
        Path(f"/data/{number}").unlink()


def serve(work: Callable[[int], None], size: int) -> None:
    with socket.create_server(("0.0.0.0", 7000)) as server:
        work(size)
        while True:
            with server.accept()[0] as connection:
                connection.sendall(b".")


def ask() -> bytes:
    with socket.create_connection(("server", 7000)) as connection:
        return connection.recv(1)


class Asks(Workload):
    def request(self, client: Any, draw: Any) -> Any:
        yield client.call(ask)

    def check(self, client: Any) -> Any:
        assert (yield client.call(ask)).ok


def server_that(work: Callable[[int], None], size: int) -> Simulation:
    return Simulation(Programs({"server": partial(serve, work, size)}, keeps_variables=["server"]), Asks)


def tell_seeds(simulation: Simulation) -> None:
    for seed in range(3):
        simulation.run(seed).check().tell()


def programs(size: int) -> Timed:
    """Three seeds with their stories, of a server that begins by doing something `size` times."""
    for work in (commit_rows, compute_in_threads, use_a_pipe, send_datagrams, read_clocks, replace_files):
        yield work.__name__.replace("_", " "), partial(tell_seeds, server_that(work, size))


class Talker(Host):
    """Logs and sends as many messages as a request says."""

    def on_request(self, request: Any, reply: Any) -> None:
        for number in range(request):
            logging.getLogger("talker").warning("sends %d", number)
            self.send(self.id % 2 + 1, number)
        reply("ok")

    def on_message(self, source: int, message: Any) -> None: ...


def talkers(messages: int) -> Simulation:
    class Talks(Workload):
        def request(self, client: Any, draw: Any) -> Any:
            yield client.ask(1, messages)

    return Simulation(Hosts(Talker, Talker), Talks)


def hosts(size: int) -> Timed:
    """Hosts whose requests have `size` steps."""
    yield "three seeds with their stories", partial(tell_seeds, talkers(size))
    yield "a search of five seeds", partial(talkers(size).search, 5)


def searches(size: int) -> Timed:
    """Searches of `size` seeds."""
    yield "Hosts", partial(talkers(3).search, size)
    yield "Programs", partial(server_that(commit_rows, 3).search, size)
