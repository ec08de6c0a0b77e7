"""Prints the figures of `compare.py` as Markdown tables, with some of their ratios.

A round is {system: {workload: {figure: number}}}. A ratio is taken within each round, because the
speed of a machine changes between rounds. The first three tables have the form in which the page
on performance shows them.
"""

from collections.abc import Iterable, Mapping, Sequence
from statistics import median
from typing import Final, NamedTuple

from rounds import Round
from systems import RELEASE, REPLICATED_PEERS, SINGLE_PEERS, SYSTEMS

SPREAD_MAX: Final = 1.5  # A figure is noisy if its rounds differ by more than this factor.
_DEPLOYED: Final = {
    "drain": "sync jobs",
    "asyncio": "asyncio jobs",
    "callers": "enqueues by 64 callers",
    "bulk": "bulk enqueues",
}
_SPEED: Final = {
    "Sync jobs per second": "drain per_second",
    "asyncio jobs per second": "asyncio per_second",
    "Enqueues per second, 64 callers": "callers per_second",
    "Enqueues per second, in bulk": "bulk per_second",
    "Time of one enqueue, ms": "enqueue p50_ms",
    "A worker's first job, s": "first-job seconds",
}
_LASTING: Final = {
    "Backlog: enqueues per second, in bulk": "backlog fill_per_second",
    "Backlog: sync jobs per second": "backlog per_second",
    "Steady load: jobs per second": "steady per_second",
}
COMPARISONS: Final = {
    "Replicated queues": (_SPEED, ["quorker-3", *REPLICATED_PEERS]),
    "Queues with one server": (_SPEED, ["quorker-3", "quorker-1", *SINGLE_PEERS]),
    "A backlog and a steady load": (_LASTING, ["quorker-3", *REPLICATED_PEERS, "quorker-1", *SINGLE_PEERS]),
    "The last release, and TLS": (_SPEED | _LASTING, [RELEASE, "quorker-3-tls"]),
}
"""The columns and the rows of each table that compares speed."""
TABLES: Final = {
    "CPU time of all processes for one job, in µs": {
        **{title: f"{workload} cpu_us" for workload, title in _DEPLOYED.items()},
        "sync enqueue": "enqueue cpu_us",
        "sync jobs of a backlog": "backlog cpu_us",
        "steady load": "steady cpu_us",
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
    "Memory of the servers or members, in MiB": {
        "while sync jobs run": "drain server_mib",
        "with the backlog": "backlog full_mib",
    },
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
FIGURES: Final = [figure for columns in (_SPEED, _LASTING, *TABLES.values()) for figure in columns.values()]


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


RIVALS: Final = {
    "the best replicated queue": [*REPLICATED_PEERS],
    "ArdiQ": ["ardiq"],
    "the best queue with one server": [*SINGLE_PEERS],
}
_AGAINST_RIVALS: Final = {
    **_SPEED,
    **_LASTING,
    "JSON of 5 lines per second": "json-5 per_second",
    "JSON of 200 lines per second": "json-200 per_second",
}
_OPTIONS: Final = ("timeout, retry and a header", ["no options"])
RATIOS: Final = (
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
    spread = f" ({min(values):{form}}\N{EN DASH}{max(values):{form}})" if len(values) > 1 else ""
    return f"{median(values):{form}}{spread}"


def print_table(title: str, columns: Sequence[str], rows: dict[str, list[str]], corner: str = "") -> None:
    lines = [f"| {name} | {' | '.join(cells)} |" for name, cells in rows.items() if any(cells)]
    if lines:
        head = f"| {' | '.join([corner, *columns])} |"
        print(f"\n{title}:\n", head, "|---|" + "--:|" * len(columns), *lines, sep="\n")


def print_figures(
    rounds: list[Round], title: str, columns: Mapping[str, str], systems: Iterable[str]
) -> None:
    """Print a table. The figures that it must leave out as noisy follow below it."""
    rows: dict[str, list[str]] = {}
    notes: list[str] = []
    for system in systems:
        name = SYSTEMS[system].title if system in SYSTEMS else system
        rows[name] = []
        for column, figure in columns.items():
            values = known(figure_of(each, system, figure) for each in rounds)
            is_noisy = values and (len(values) < len(rounds) or max(values) > SPREAD_MAX * min(values))
            rows[name].append("noisy" if is_noisy else cell(values))
            if is_noisy:
                notes.append(f"Noisy: {name}; {column}: {cell(values)} in {len(values)} rounds")
    print_table(title, [*columns], rows, "Queue")
    if notes:
        print("", *notes, sep="\n")


def report(rounds: list[Round]) -> None:
    for title, (columns, systems) in COMPARISONS.items():
        print_figures(rounds, title, columns, systems)
    for title, columns in TABLES.items():
        print_figures(rounds, title, columns, rounds[0])

    def ratio_cell(ratio: Ratio) -> str:
        return cell(known(map(ratio.of, rounds)))

    against_rivals = {
        title: [ratio_cell(Ratio(title, figure, "quorker-3", rivals)) for rivals in RIVALS.values()]
        for title, figure in _AGAINST_RIVALS.items()
    }
    print_table("The figure of three members, divided by that of", [*RIVALS], against_rivals)
    print_table("Ratios", ["ratio"], {each.title: [ratio_cell(each)] for each in RATIOS})
