"""Checks the outbox on a real PostgreSQL, with Django and with async SQLAlchemy, while producers,
relays, members and the database are killed.

The verdict does not use the outbox. The table `orders` says which transactions have committed, the
producers write down what the database told them, and each run of a job writes down its job's id.
"""

import os
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter, defaultdict
from contextlib import ExitStack, contextmanager
from pathlib import Path

import psycopg

from quorker.members.loopback_addresses import free_addresses
from tests.support.postgres import Postgres, find_programs, install

PROJECT = Path(__file__).with_name("project")
FRAMEWORKS = ("django", "sqlalchemy")
TABLES = ("quorker_outbox", "sqlalchemy_outbox")
PATIENCE_SECONDS = 120


class Campaign:
    """Runs the processes, which it knows by name, and injects the faults."""

    def __init__(self, folder, postgres, members):
        self.folder, self.postgres = folder, postgres
        self.processes, self.commands, self.faults = {}, {}, Counter()
        self.allowed = 0
        addresses = dict(enumerate(free_addresses(members), 1))
        everyone = ",".join(f"{node}={address}" for node, address in addresses.items())
        for node, address in addresses.items():
            self.commands[f"member {node}"] = [
                *("-m", "quorker", "node", "--cluster", "shop", "--id", str(node), "--data", f"n{node}"),
                *("--listen", address, "--members", everyone),
            ]
        for number in (1, 2):
            self.commands[f"relay {number}"] = [
                *("-m", "quorker", "worker", "jobs:app", "--lease", "5"),
                *("--address", ",".join(addresses.values())),
            ]
        for framework in FRAMEWORKS:
            self.commands[f"producer {framework}"] = ["-m", "producer", framework]
        for ledger in (*FRAMEWORKS, "runs"):
            (folder / ledger).touch()

    def start(self, name):
        inherited = {key: value for key, value in os.environ.items() if not key.startswith("QUORKER_")}
        own = {"PYTHONPATH": PROJECT, "CAMPAIGN_FOLDER": self.folder, "PGHOST": self.postgres.directory}
        with (self.folder / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(
                [sys.executable, *self.commands[name]],
                cwd=self.folder, env=inherited | own, stdout=log, stderr=log, start_new_session=True,
            )  # fmt: skip

    def kill(self, name):
        if (process := self.processes[name]).poll() is None:
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()

    def kill_all(self):
        for name in self.processes:
            self.kill(name)

    def sql(self, query):
        with psycopg.connect(host=str(self.postgres.directory), user="shop", dbname="postgres") as connection:
            cursor = connection.execute(query)
            return [row[0] for row in cursor] if cursor.description else None

    def lines(self, ledger):
        return [line.split() for line in (self.folder / ledger).read_text().split("\n")[:-1]]

    def begun(self):
        return min((self.folder / framework).read_text().count("begun") for framework in FRAMEWORKS)

    def allow(self, more):
        self.allowed += more
        (self.folder / "next").write_text(str(self.allowed))
        (self.folder / "next").replace(self.folder / "allowed")

    def wait(self, what, find):
        deadline = time.monotonic() + PATIENCE_SECONDS
        while not (found := find()):
            has_failed = any((each.poll() or 0) > 0 for each in self.processes.values())
            if has_failed or time.monotonic() > deadline:
                logs = [f"--- {log.name}\n{log.read_text()[-1500:]}" for log in self.folder.glob("*.log")]
                raise AssertionError("\n".join([f"gave up waiting for {what}", *logs]))
            time.sleep(0.05)
        return found

    def wait_until_done(self):
        """Wait until the producers rest, the outboxes are empty, and each order has had a run."""

        def is_done():
            if self.begun() < self.allowed or any(self.lines(each)[-1][1] == "begun" for each in FRAMEWORKS):
                return False
            if any(self.sql(f"select 1 from {each} limit 1") for each in TABLES):
                return False
            return {*self.sql("select name from orders")} <= {order for order, _ in self.lines("runs")}

        self.wait("the jobs of all orders", is_done)

    # ---------------------------------------- faults

    def inject(self, fault, orders):
        """Inject a fault while each producer places this many orders."""
        kind, _, target = fault.partition(" ")
        if kind in ("SIGKILL", "SIGSTOP"):
            self._trap_relay(kind, target, orders)
        else:
            self.allow(orders)
            self.wait("the first orders", lambda: self.begun() > self.allowed - orders * 2 // 3)
            self._restart(fault)
        self.wait_until_done()
        self.faults[kind] += 1

    def _restart(self, name):
        if name == "database":
            self.postgres.stop("immediate")  # The next start must recover from the write-ahead log.
            self.postgres.start()
        else:
            self.kill(name)
            self.start(name)

    def _trap_relay(self, signal_name, framework, orders):
        """Kill or freeze a relay between its enqueue and its delete. The other relay must do all
        the work before the first one comes back."""
        (self.folder / f"{framework}.{signal_name}").touch()
        self.allow(orders)
        trapped = self.wait("a trapped relay", lambda: next(self.folder.glob("trapped.*"), None))
        (name,) = [name for name, each in self.processes.items() if f".{each.pid}" == trapped.suffix]
        trapped.unlink()
        self.wait_until_done()
        if signal_name == "SIGSTOP":
            self.processes[name].send_signal(signal.SIGCONT)
        else:
            self._restart(name)

    # ---------------------------------------- the verdict

    def judge(self):
        """Return the figures of the run, or raise `AssertionError`."""
        stored, jobs, told = {*self.sql("select name from orders")}, defaultdict(set), defaultdict(set)
        for order, job_id in self.lines("runs"):
            jobs[order].add(job_id)
        for order, outcome in (line for framework in FRAMEWORKS for line in self.lines(framework)):
            told[outcome].add(order)
        assert told["committed"] <= stored <= told["begun"] - told["rolled-back"], "the database is wrong"
        assert not stored - jobs.keys(), f"orders without a job: {sorted(stored - jobs.keys())}"
        assert not jobs.keys() - stored, f"jobs without an order: {sorted(jobs.keys() - stored)}"
        repeated = sorted(order for order, ids in jobs.items() if len(ids) > 1)
        assert not repeated, f"orders with several jobs: {repeated}"
        for framework in FRAMEWORKS:  # Job ids rise. A commit without an answer may have come late.
            ids = [min(jobs[order]) for order in sorted(told["committed"]) if order.startswith(framework)]
            assert ids == sorted(ids), f"the jobs of {framework} were not created in order"
        counts = {outcome: len(orders) for outcome, orders in told.items()}
        return counts | {"stored": len(stored), "jobs": len(jobs), "runs": len(self.lines("runs"))}


@contextmanager
def open_campaign(programs, members):
    with tempfile.TemporaryDirectory(prefix="quorker-outbox-") as name, ExitStack() as stack:
        (folder := Path(name)).chmod(0o711)
        postgres = Postgres(programs, folder / "postgres")
        stack.callback(postgres.stop, "immediate")
        postgres.start()
        campaign = Campaign(folder, postgres, members)
        stack.callback(campaign.kill_all)
        campaign.sql("create table orders (name text primary key)")
        campaign.allow(1)
        for each in campaign.commands:
            campaign.start(each)
        campaign.wait_until_done()
        yield campaign


def main():
    if find_programs() is None:
        install()
    faults = [
        *(f"{kind} {framework}" for kind in ("producer", "SIGKILL", "SIGSTOP") for framework in FRAMEWORKS),
        *("member 1", "relay 1", "member 2", "database", "member 3", "relay 2", "database"),
    ]
    with open_campaign(find_programs(), members=3) as campaign:
        for fault in faults * 2:
            print(fault, flush=True)
            campaign.inject(fault, orders=77)  # 2,000 for each framework
        print("clean:", campaign.judge(), "faults:", dict(campaign.faults))


if __name__ == "__main__":
    main()
