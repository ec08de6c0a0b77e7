"""Searches for a run of a protocol that breaks a guarantee, and shrinks that run."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Final

from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import (
    Case,
    CustomStep,
    RunReport,
)
from quorker_sim.cases.course import warn_of_other_sources
from quorker_sim.cases.replay import case_of, token_of
from quorker_sim.framework import on_hosts
from quorker_sim.framework.protocol.service import Service, ServiceWorkload, beyond_simulator
from quorker_sim.framework.simulation import Simulation
from quorker_sim.runs import shrink as shrinking
from quorker_sim.stories.explain import explain
from quorker_sim.stories.story import Story
from quorker_sim.stories.trace import Trace

LINES_MAX: Final = 40


def run(service: type[Service], case: Case | str, sink: Callable[[str], None] | None = None) -> RunReport:
    """Run a case or a replay token, and return the report. `sink` receives each event as a line."""
    chosen, change = case_of(case) if isinstance(case, str) else (case, "")
    report = _run(service, chosen, sink)
    warn_of_other_sources(change, report)
    return report


def find(service: type[Service], seeds: int = 1_000) -> RunReport | None:
    """Try `seeds` seeds, and return the report of the first run that breaks a guarantee, or
    None."""
    reports = (_run(service, drawn(service, seed)) for seed in range(seeds))
    return next((report for report in reports if report.violation is not None), None)


def shrink(service: type[Service], case: Case) -> shrinking.Shrunk:
    """Return the smallest case found that breaks the same promise."""
    hosts = len(case.nodes)  # A service needs all of them.
    return shrinking.shrink(
        case, lambda each: _run(service, each), is_allowed=lambda each: len(each.nodes) == hosts
    )


def tell(service: type[Service], case: Case, limit: int = LINES_MAX) -> str:
    """Return an explanation of what led to the broken guarantee."""
    story = Story()
    _run(service, case, story=story)
    return "\n".join(explain(story, limit=limit))


def check(service: type[Service], seeds: int = 1_000) -> None:
    """Try `seeds` seeds. If a run breaks a guarantee, shrink the run and raise its error, with
    notes that explain and repeat the run."""
    failure = find(service, seeds)
    if failure is None:
        return
    smallest = shrink(service, failure.case)
    violation = smallest.report.violation
    assert violation is not None
    error = violation.__cause__ or violation
    error.add_note(f"{shrinking.describe(smallest.case)}:\n{tell(service, smallest.case)}")
    error.add_note(f"Again: run({service.__name__}, {token_of(smallest.case)!r}, print)")
    raise error.with_traceback(beyond_simulator(error))


def drawn(service: type[Service], seed: int) -> Case:
    """Return the case of a seed, without the faults and operations that only quorker's members
    have."""
    return on_hosts.drawn(len(service.hosts), service.faults, seed)


def _run(
    service: type[Service],
    case: Case,
    sink: Callable[[str], None] | None = None,
    story: Story | None = None,
) -> RunReport:
    """Run a case, whose operations are the requests of the service, as a `Simulation`."""
    if len(case.nodes) != len(service.hosts):
        raise InvalidInput(
            f"this case has {len(case.nodes)} hosts, and {service.__name__} {len(service.hosts)}"
        )
    if sink is not None:
        story = story or Story()
        story.sink = sink
    workload = ServiceWorkload(service)
    simulation = Simulation(on_hosts.Hosts(*service.hosts, connections=service.connections), workload)
    steps = tuple(CustomStep(op.at_ns, workload.__name__, draw=op.draw) for op in case.ops)
    report = simulation.report(replace(case, ops=(), custom=steps, jobs=on_hosts.ONE_CLIENT), Trace(story))
    return replace(report, case=case)
