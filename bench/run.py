"""Compares quorker with PySyncObj 0.3.17 and with the limits of the machine, in alternating rounds.

    python bench/run.py [--rounds 5] [--json bench.jsonl] [--folder DIR] [--quick]

Both run three member processes on loopback. quorker fsyncs on a majority before it acknowledges;
PySyncObj writes a journal file that it never syncs. Each round measures the machine as well,
because the goals are ratios to its fdatasync rate.

`--json FILE` appends a line for each round: {system: {what was measured: {figure: number}}}.
Figures end in their unit: `per_second`, `_ms`, `_s`, `_mib`, `_percent` (of one CPU). `cpu_s` is
the CPU time of the process that did the work; `n1_`, `n2_` and `n3_` are the members.
"""

import json
import sys
import time
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import machine
from member_protocol import Member, running
from rounds import measure_rounds, parser_of, spread, table

from quorker.members.loopback_addresses import free_addresses

CONCURRENCIES = (1, 16, 64, 256)
MEMBERS = 3
IDLE_SECONDS = 5.0
Figures = dict[str, float]


@contextmanager
def quorker_cluster(folder: Path, python: str = sys.executable) -> Generator[list[Member]]:
    addresses = dict(enumerate(free_addresses(MEMBERS), 1))
    configs = [
        {"node_id": node, "members": addresses, "data_dir": str(folder / f"n{node}")} for node in addresses
    ]
    with running("quorker_member.py", [[json.dumps(config)] for config in configs], python) as members:
        yield members


@contextmanager
def pysyncobj_cluster(folder: Path) -> Generator[list[Member]]:
    addresses = free_addresses(MEMBERS)
    arguments = [
        [own, ",".join(each for each in addresses if each != own), str(folder / f"p{number}.journal")]
        for number, own in enumerate(addresses)
    ]
    with running("pysyncobj_member.py", arguments) as members:
        yield members


def find_leader(members: list[Member], patience: float = 20.0) -> tuple[Member, Member]:
    """Return the leader and one follower, once all members agree on who leads."""
    deadline = time.monotonic() + patience
    while time.monotonic() < deadline:
        answers = [member.ask("leader") for member in members]
        leaders = {str(answer["leader"]) for answer in answers}
        if len(leaders) == 1 and leaders <= {str(answer["own"]) for answer in answers}:
            leading = leaders.pop()
            leader = next(m for m, a in zip(members, answers, strict=True) if str(a["own"]) == leading)
            return leader, next(member for member in members if member is not leader)
        time.sleep(0.1)
    raise RuntimeError("no leader was elected")


def sizes(concurrency: int, quick: bool) -> int:
    count = {1: 400, 16: 3000, 64: 8000, 256: 12000}[concurrency]
    return count // 8 if quick else count


def measure_load(members: list[Member], quick: bool) -> dict[str, Figures]:
    leader, follower = find_leader(members)
    leader.ask("enqueue", concurrency=64, count=1000)
    found = {"enqueue C=1 follower": follower.ask("enqueue", concurrency=1, count=sizes(1, quick))}
    for concurrency in CONCURRENCIES:
        count = sizes(concurrency, quick)
        found[f"enqueue C={concurrency}"] = leader.ask("enqueue", concurrency=concurrency, count=count)
        found[f"whole C={concurrency}"] = leader.ask("whole", concurrency=concurrency, count=count // 2)
    return found


def measure(members: list[Member], quick: bool) -> dict[str, Figures]:
    found = measure_load(members, quick)
    leader, follower = find_leader(members)
    found["idle enqueue to start"] = leader.ask("idle", count=50)
    stored = 10_000 if quick else 100_000
    before = cpu_seconds(members)
    found["fill"] = leader.ask("fill", count=stored)
    used = cpu_seconds(members)
    found[f"cpu to store {stored} jobs"] = by_member("s", differences(before, used))
    found[f"rss with {stored} jobs"] = by_member(
        "mib", [member.ask("memory")["rss_mib"] for member in members]
    )
    found[f"cpu idle, {stored} jobs"] = by_member("percent", measure_idle(members))
    leader, follower = find_leader(members)
    found["failover"] = measure_failover(leader, follower)
    return found


def cpu_seconds(members: list[Member]) -> list[float]:
    return [member.ask("cpu")["cpu"] for member in members]


def differences(before: list[float], after: list[float]) -> list[float]:
    return [late - early for early, late in zip(before, after, strict=True)]


def by_member(unit: str, values: list[float]) -> Figures:
    return {f"n{number}_{unit}": value for number, value in enumerate(values, 1)}


def measure_idle(members: list[Member]) -> list[float]:
    """Return the percentage of one CPU that each idle member uses."""
    before, start = cpu_seconds(members), time.monotonic()
    time.sleep(IDLE_SECONDS)
    used = differences(before, cpu_seconds(members))
    return [100 * each / (time.monotonic() - start) for each in used]


def measure_failover(leader: Member, follower: Member) -> Figures:
    """Return the seconds from SIGKILL of the leader to the next acknowledged write."""
    killed = time.monotonic()
    leader.kill()
    return {"gap_s": follower.ask("until_written")["at"] - killed}


def measure_round(folder: Path, quick: bool) -> dict[str, dict[str, Figures]]:
    found: dict[str, dict[str, Figures]] = {}
    found["machine"] = {
        "append 4 KiB + fdatasync": machine.fdatasync_rate(folder),
        "loopback round trip": machine.loopback_round_trip(),
    }
    for name, cluster in (("quorker", quorker_cluster), ("pysyncobj", pysyncobj_cluster)):
        own = folder / name
        own.mkdir()
        with cluster(own) as members:
            found[name] = measure(members, quick)
    return found


def ratios(rounds: list[dict[str, Any]]) -> list[str]:
    """Return a line for each goal of the project. The ratios to the fdatasync rate apply to disks
    with at most 5,000 syncs a second. With a faster disk, Python is the limit."""
    sync = [each["machine"]["append 4 KiB + fdatasync"] for each in rounds]
    quorker = [each["quorker"] for each in rounds]

    def against(what: str) -> list[float]:
        return [
            own[what]["per_second"] / limit["per_second"] for own, limit in zip(quorker, sync, strict=True)
        ]

    p50 = [own["enqueue C=1"]["p50_ms"] / limit["p50_ms"] for own, limit in zip(quorker, sync, strict=True)]
    return [
        f"enqueue C=64 / fdatasync rate      {spread(against('enqueue C=64'))}   at least 3",
        f"whole jobs C=64 / fdatasync rate   {spread(against('whole C=64'))}   at least 1",
        f"enqueue C=1 p50 / fdatasync p50    {spread(p50)}   at most 6",
        f"enqueue C=64 p99 ms                {spread([own['enqueue C=64']['p99_ms'] for own in quorker])}   at most 15",
        f"failover gap s                     {spread([own['failover']['gap_s'] for own in quorker])}   at most 1.5",
    ]


def main() -> None:
    parser = parser_of(__doc__, rounds=5)
    parser.add_argument("--quick", action="store_true", help="an eighth of the work, for a test")
    given = parser.parse_args()
    rounds = measure_rounds(given, lambda _, folder: measure_round(folder, given.quick))
    print("\n".join([*table(rounds), "", *ratios(rounds)]))


if __name__ == "__main__":
    main()
