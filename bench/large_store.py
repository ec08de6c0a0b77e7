"""Measures a large store: event loops during snapshots, and how long restarts take.

    python bench/large_store.py [--jobs 1000000] [--rounds 3] [--json FILE] [--folder DIR]

Each round stores the jobs on two of three members. While callers enqueue 1,000 more a
second, it takes snapshots, backs up the leader, restarts the follower, and starts the third member,
which gets a snapshot.

Exit code 1: in any round, an event loop was late by 50 ms or more during a snapshot or backup. Or
a backup took more memory than its bound: 64 MiB in the command, and in the leader 8 MiB and 100
bytes a job.
Measure on a quiet machine with Linux and glibc.
"""

import json
import os
import statistics
import time
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from member_protocol import Member
from rounds import Round, measure_rounds, parser_of, table

from quorker.members.loopback_addresses import free_addresses
from quorker_jepsen_like.commands import COMMAND

LOAD_SECONDS = 5.0
POLL_SECONDS = 0.05
PATIENCE_SECONDS = 300.0
LATE_MS_GOAL = 50.0
PHASES_WITH_GOAL = (
    "snapshot, leader",
    "snapshot, follower",
    "backup, leader",
    "install, leader",
    "install, receiver",
)
COMMAND_MIB_MAX = 64.0
LEADER_MIB_MAX = 8.0  # allows for snapshot chunks in transit and for the load
LEADER_BYTES_PER_JOB_MAX = 100
Figures = dict[str, float]


class Cluster:
    """Runs three members, of which the third is down from the first job on."""

    def __init__(self, folder: Path) -> None:
        self.addresses = dict(enumerate(free_addresses(3), 1))
        self.members: dict[int, Member] = {}
        self._folder = folder

    def start(self, node: int) -> None:
        config = {"node_id": node, "members": self.addresses, "data_dir": str(self._folder / f"n{node}")}
        self.members[node] = Member("store_member.py", [json.dumps(config)])

    def ask(self, node: int, do: str, **arguments: Any) -> dict[str, Any]:
        return self.members[node].ask(do, **arguments)

    def kill(self, node: int) -> None:
        self.members.pop(node).kill()

    def leader_and_follower(self) -> tuple[int, int]:
        """Return the leader and the follower, once both agree on who leads."""
        deadline = time.monotonic() + PATIENCE_SECONDS
        while time.monotonic() < deadline:
            leaders = {self.ask(node, "status")["leader"] for node in (1, 2)}
            if leaders in ({1}, {2}):
                (leader,) = leaders
                return leader, 3 - leader
            time.sleep(POLL_SECONDS)
        raise RuntimeError("no leader was elected")

    def wait_caught_up(self, node: int, jobs: int) -> None:
        deadline = time.monotonic() + PATIENCE_SECONDS
        while time.monotonic() < deadline:
            status = self.ask(node, "status")
            if status["jobs"] >= jobs and status["leader"] and status["lag"] < 100:
                return
            time.sleep(POLL_SECONDS)
        raise RuntimeError(f"node {node} did not catch up: {self.ask(node, 'status')}")


@contextmanager
def open_cluster(folder: Path) -> Generator[Cluster]:
    cluster = Cluster(folder)
    try:
        for node in cluster.addresses:
            cluster.start(node)
        for node in cluster.addresses:
            while not cluster.ask(node, "status")["is_ready"]:  # The last to start may have no vote yet.
                time.sleep(POLL_SECONDS)
        cluster.kill(3)
        yield cluster
    finally:
        for node in list(cluster.members):
            cluster.kill(node)


def measure_round(folder: Path, jobs: int) -> dict[str, Figures]:
    found: dict[str, Figures] = {}
    with open_cluster(folder) as cluster:
        leader, follower = cluster.leader_and_follower()
        found["fill, leader"] = cluster.ask(leader, "fill", count=jobs) | cluster.ask(leader, "lateness")
        found["fill, follower"] = cluster.ask(follower, "lateness")
        for node in (leader, follower):
            cluster.ask(node, "saved")
        cluster.ask(leader, "load")
        cluster.ask(follower, "lateness")
        time.sleep(LOAD_SECONDS)
        for name, node in (("leader", leader), ("follower", follower)):
            found[f"load, {name}"] = cluster.ask(node, "lateness")
        for name, node in (("leader", leader), ("follower", follower)):
            cluster.wait_caught_up(node, jobs)
            found[f"snapshot, {name}"] = cluster.ask(node, "snapshot")
        found |= measure_backup(cluster, leader, folder / "backup")
        found["memory"] = {"leader_mib": cluster.ask(leader, "status")["rss_mib"]}
        found |= measure_restart(cluster, follower, jobs)
        found |= measure_install(cluster, leader, jobs)
    return found


def measure_backup(cluster: Cluster, leader: int, file: Path) -> dict[str, Figures]:
    """Measure a backup through the command line, including the time for imports."""
    command = [*COMMAND, "backup", str(file), "--address", cluster.addresses[leader]]
    before_mib = cluster.ask(leader, "reset_peak")["mib"]
    cluster.ask(leader, "lateness")
    start = time.monotonic()
    _, status, usage = os.wait4(os.posix_spawn(command[0], command, os.environ), 0)
    if status:
        raise RuntimeError(f"quorker backup ended with {os.waitstatus_to_exitcode(status)}")
    return {
        "backup": {
            "seconds": time.monotonic() - start,
            "mib": file.stat().st_size / 2**20,
            "leader_extra_mib": cluster.ask(leader, "peak")["mib"] - before_mib,
            "command_peak_mib": usage.ru_maxrss / 2**10,
        },
        "backup, leader": cluster.ask(leader, "lateness"),
    }


def measure_restart(cluster: Cluster, node: int, jobs: int) -> dict[str, Figures]:
    """Measure a restart, from the start of the process until it has caught up."""
    cluster.kill(node)
    start = time.monotonic()
    cluster.start(node)
    cluster.ask(node, "status")
    listening = time.monotonic() - start
    cluster.wait_caught_up(node, jobs)
    return {"restart": {"listening_s": listening, "caught_up_s": time.monotonic() - start}}


def measure_install(cluster: Cluster, leader: int, jobs: int) -> dict[str, Figures]:
    """Measure how long an empty member takes to catch up under load."""
    cluster.ask(leader, "lateness")
    start = time.monotonic()
    cluster.start(3)
    cluster.ask(3, "status")
    starting = cluster.ask(leader, "lateness")
    cluster.wait_caught_up(3, jobs)
    return {
        "before install, leader": starting,
        "install": {"caught_up_s": time.monotonic() - start},
        "install, leader": cluster.ask(leader, "lateness"),
        "install, receiver": cluster.ask(3, "lateness"),
    }


def missed(rounds: list[dict[str, Figures]]) -> list[str]:
    """Return a line for each member whose event loop was too late."""
    found = {phase: max(each[phase]["late_max_ms"] for each in rounds) for phase in PHASES_WITH_GOAL}
    return [
        f"missed: {phase}: the loop was {late_ms:.0f} ms late; the goal is less than {LATE_MS_GOAL:g} ms"
        for phase, late_ms in found.items()
        if late_ms >= LATE_MS_GOAL
    ]


def missed_memory(rounds: list[dict[str, Figures]], jobs: int) -> list[str]:
    """Return a line for each process that took too much memory for the backup."""
    bounds = {
        "leader_extra_mib": LEADER_MIB_MAX + jobs * LEADER_BYTES_PER_JOB_MAX / 2**20,
        "command_peak_mib": COMMAND_MIB_MAX,
    }
    found = {name: statistics.median(each["backup"][name] for each in rounds) for name in bounds}
    return [
        f"missed: {name} of a backup is {mib:.0f}; the bound is {bounds[name]:.0f}"
        for name, mib in found.items()
        if mib > bounds[name]
    ]


def main() -> int:
    parser = parser_of(__doc__, rounds=3)
    parser.add_argument("--jobs", type=int, default=1_000_000)
    given = parser.parse_args()

    def measure(_: int, folder: Path) -> Round:
        load = {"load_average": os.getloadavg()[0], "cpus": float(os.cpu_count() or 1)}
        return {**measure_round(folder, given.jobs), "machine": load}

    rounds = measure_rounds(given, measure)
    misses = [*missed(rounds), *missed_memory(rounds, given.jobs)]
    print("\n".join([*table(rounds), *misses]))
    return int(bool(misses))


if __name__ == "__main__":
    raise SystemExit(main())
