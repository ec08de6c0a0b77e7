"""Prints the figures of `compare.py` as Markdown tables, with their ratios against the goals.

A round is {system: {workload: {figure: number}}}. A ratio is taken within each round, because the
speed of a machine changes between rounds.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from statistics import median
from typing import Final, NamedTuple

from rounds import Round

PEERS: Final = ("bullmq", "celery", "dramatiq", "huey", "pgqueuer", "streaq")
_DEPLOYED: Final = {
    "drain": "sync jobs",
    "asyncio": "asyncio jobs",
    "callers": "enqueues by 64 callers",
    "bulk": "bulk enqueues",
}
TABLES: Final = {
    "Speed": {
        **{f"{title} /s": f"{workload} per_second" for workload, title in _DEPLOYED.items()},
        "sync enqueue, p50 ms": "enqueue p50_ms",
    },
    "CPU time of all processes for one job, in µs": {
        **{title: f"{workload} cpu_us" for workload, title in _DEPLOYED.items()},
        "sync enqueue": "enqueue cpu_us",
    },
    "Memory of the servers or members, in MiB": {"while sync jobs run": "drain server_mib"},
    "Ten jobs a second, and none": {
        "enqueue to start, p50 ms": "quiet p50_ms",
        "CPU µs of an enqueue": "paced cpu_us",
        "CPU µs of a whole job": "quiet cpu_us",
        "idle, % of a core": "quiet idle_percent",
    },
    "CPU seconds to start ten worker processes": {"forked": "start cpu_s", "not forked": "start-fresh cpu_s"},
    "One job in the store": {
        "bytes": "store bytes",
        "bytes counted for the limit": "store counted_bytes",
        "CPU µs": "store cpu_us",
    },
    "Trio tasks inside the leader": {"jobs /s": "trio per_second", "CPU µs of all members": "trio cpu_us"},
}


def figure_of(found: Round, system: str, name: str) -> float | None:
    workload, figure = name.split()
    return found.get(system, {}).get(workload, {}).get(figure)


class Goal(NamedTuple):
    """A bound for the figure of `system`, divided by the best figure of the `others`, if any."""

    title: str
    figure: str
    system: str
    others: Sequence[str]
    bound: float

    @property
    def is_minimum(self) -> bool:
        return self.figure.endswith("per_second")

    def ratio(self, found: Round) -> float | None:
        own = figure_of(found, self.system, self.figure)
        if not self.others:
            return own
        others = [value for each in self.others if (value := figure_of(found, each, self.figure))]
        return own / (max if self.is_minimum else min)(others) if own is not None and others else None


def _against_release(title: str, figure: str, bound: float) -> Goal:
    return Goal(f"{title} against 0.4.0", figure, "quorker-3", ["quorker-3-0.4.0"], bound)


GOALS: Final = (
    Goal("sync jobs against the fastest peer", "drain per_second", "quorker-3", PEERS, 1.6),
    Goal("asyncio jobs against the fastest peer", "asyncio per_second", "quorker-3", PEERS, 1.1),
    _against_release("CPU of a sync job", "drain cpu_us", 0.7),
    # These must not get worse. Equal code differs by about a tenth between two measurements.
    _against_release("memory of busy members", "drain server_mib", 1.1),
    _against_release("64 callers", "callers per_second", 0.9),
    _against_release("bulk enqueues", "bulk per_second", 0.9),
    _against_release("time of a sync enqueue", "enqueue p50_ms", 1.1),
    _against_release("CPU of an enqueue at ten a second", "paced cpu_us", 1.1),
    Goal("CPU of one idle member in % of a core", "quiet idle_percent", "quorker-1", [], 0.7),
    Goal("CPU of three idle members in % of a core", "quiet idle_percent", "quorker-3", [], 2.5),
    *[
        Goal(
            f"CPU with TLS against a secret, {title}",
            f"{workload} cpu_us",
            "quorker-3-tls",
            ["quorker-3"],
            1.25,
        )
        for workload, title in {**_DEPLOYED, "enqueue": "sync enqueue"}.items()
    ],
    Goal("CPU to start ten forked processes against Celery", "start cpu_s", "quorker-1", ["celery"], 1),
    Goal(
        "memory of a job with options against one without",
        "store bytes",
        "timeout, retry and a header",
        ["no options"],
        1.2,
    ),
    Goal(
        "CPU of a job with options against one without",
        "store cpu_us",
        "timeout, retry and a header",
        ["no options"],
        1.3,
    ),
    Goal("trio jobs against 0.2.0", "trio per_second", "this version", ["0.2.0"], 0.85),
)


def _known(values: Iterable[float | None]) -> list[float]:
    return [value for value in values if value is not None]


def _cell(values: list[float]) -> str:
    if not values:
        return ""
    form = ",.0f" if median(values) >= 20 else ".2f"
    spread = f" ({min(values):{form}} .. {max(values):{form}})" if len(values) > 1 else ""
    return f"{median(values):{form}}{spread}"


def _print_table(title: str, columns: Sequence[str], rows: dict[str, list[str]]) -> None:
    lines = [f"| {name} | {' | '.join(cells)} |" for name, cells in rows.items() if any(cells)]
    if lines:
        print(
            f"\n{title}:\n\n| | {' | '.join(columns)} |", "|---" * (len(columns) + 1) + "|", *lines, sep="\n"
        )


def report(rounds: list[Round]) -> bool:
    """Print what was measured, and return whether it meets its goals."""
    for title, columns in TABLES.items():
        rows = {
            system: [
                _cell(_known(figure_of(each, system, name) for each in rounds)) for name in columns.values()
            ]
            for system in rounds[0]
        }
        _print_table(title, [*columns], rows)
    rows = {}
    for goal in GOALS:
        if ratios := _known(map(goal.ratio, rounds)):
            is_met = median(ratios) >= goal.bound if goal.is_minimum else median(ratios) <= goal.bound
            bound = f"at {'least' if goal.is_minimum else 'most'} {goal.bound:g}"
            rows[goal.title] = [_cell(ratios), bound, "yes" if is_met else "no"]
    _print_table("Goals", ["ratio", "goal", "met"], rows)
    return all(cells[-1] == "yes" for cells in rows.values())
