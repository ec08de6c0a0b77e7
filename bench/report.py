"""Prints the figures of `compare.py` as Markdown tables, with some of their ratios.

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
    "Whole jobs with the JSON of a pydantic model": {
        "5 lines /s": "json-5 per_second",
        "200 lines /s": "json-200 per_second",
        "5 lines, CPU µs": "json-5 cpu_us",
        "200 lines, CPU µs": "json-200 cpu_us",
    },
    "Whole jobs with the model itself": {
        "5 lines /s": "model-5 per_second",
        "200 lines /s": "model-200 per_second",
        "5 lines, CPU µs": "model-5 cpu_us",
        "200 lines, CPU µs": "model-200 cpu_us",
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


class Ratio(NamedTuple):
    """The figure of `system`, divided by the best figure of the `others`."""

    title: str
    figure: str
    system: str
    others: Sequence[str]

    def of(self, found: Round) -> float | None:
        own = figure_of(found, self.system, self.figure)
        others = [value for each in self.others if (value := figure_of(found, each, self.figure))]
        return own / (max if is_rate(self.figure) else min)(others) if own and others else None


_OPTIONS: Final = ("timeout, retry and a header", ["no options"])
RATIOS: Final = (
    *[
        Ratio(f"{title} /s against the fastest peer", f"{workload} per_second", "quorker-3", PEERS)
        for workload, title in {
            **_DEPLOYED,
            "json-5": "JSON of 5 lines",
            "json-200": "JSON of 200 lines",
        }.items()
    ],
    *[
        Ratio(f"CPU with TLS against a secret, {title}", f"{workload} cpu_us", "quorker-3-tls", ["quorker-3"])
        for workload, title in {**_DEPLOYED, "enqueue": "sync enqueue"}.items()
    ],
    Ratio("CPU to start ten forked processes against Celery", "start cpu_s", "quorker-1", ["celery"]),
    Ratio("memory of a job with options against one without", "store bytes", *_OPTIONS),
    Ratio("CPU of a job with options against one without", "store cpu_us", *_OPTIONS),
)


def is_rate(figure: str) -> bool:
    """Return whether more of this figure is better. All other figures are costs."""
    return figure.endswith("per_second")


def known(values: Iterable[float | None]) -> list[float]:
    return [value for value in values if value is not None]


def cell(values: list[float]) -> str:
    if not values:
        return ""
    form = ",.0f" if median(values) >= 20 else ".2f"
    spread = f" ({min(values):{form}} .. {max(values):{form}})" if len(values) > 1 else ""
    return f"{median(values):{form}}{spread}"


def print_table(title: str, columns: Sequence[str], rows: dict[str, list[str]]) -> None:
    lines = [f"| {name} | {' | '.join(cells)} |" for name, cells in rows.items() if any(cells)]
    if lines:
        print(
            f"\n{title}:\n\n| | {' | '.join(columns)} |", "|---" * (len(columns) + 1) + "|", *lines, sep="\n"
        )


def report(rounds: list[Round]) -> None:
    for title, columns in TABLES.items():
        rows = {
            system: [
                cell(known(figure_of(each, system, name) for each in rounds)) for name in columns.values()
            ]
            for system in rounds[0]
        }
        print_table(title, [*columns], rows)
    print_table("Ratios", ["ratio"], {each.title: [cell(known(map(each.of, rounds)))] for each in RATIOS})
