"""Lists all mutants, and those that the tests look for."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from functools import cache
from typing import Final

from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.subjects import BareRaft, OnStack
from quorker_sim.verification.mutants import (
    acknowledgements,
    application,
    deployments,
    disks,
    drivers,
    history_reads,
    jobs,
    lessons,
    narrow_links,
    on_stack,
    ordinary,
    promises,
    raft,
    real_clients,
    real_disks,
    upgrades,
    waits,
)
from quorker_sim.verification.mutants.mutant import Mutant, planted

AREAS: Final[Mapping[str, Sequence[Mutant]]] = {
    "elections": raft.ELECTIONS,
    "replication": raft.REPLICATION,
    "membership": raft.MEMBERSHIP,
    "snapshots": raft.SNAPSHOTS,
    "reads": raft.READS,
    "answers": drivers.ANSWERS,
    "marks": raft.MARKS,
    "persistence": disks.PERSISTENCE,
    "storage": disks.STORAGE,
    "log time": drivers.LOG_TIME,
    "store": jobs.STORE,
    "contract": jobs.CONTRACT,
    "recurring": jobs.RECURRING,
    "sessions": jobs.SESSIONS,
    "client": drivers.CLIENT,
    "replica": drivers.REPLICA,
    "transport": (*drivers.TRANSPORT, *on_stack.ON_STACK),
    "real clients": real_clients.REAL_CLIENTS,
    "waits": waits.WAITS,
    "narrow links": narrow_links.NARROW_LINKS,
    "real disks": real_disks.REAL_DISKS,
    "damage": raft.DAMAGE,
    "batches": jobs.BATCHES,
    "promises": promises.PROMISES,
    "starts": jobs.STARTS,
    "tenants": ordinary.FAIRNESS,
    "features": ordinary.COMBINATIONS,
    "aimed": ordinary.BUSY_CLIENTS,
    "workers": jobs.WORKERS,
    "upgrades": upgrades.UPGRADES,
    "steps": application.DURABLE_JOBS,
    "acknowledgements": acknowledgements.DROPPED,
    "history": application.HISTORY_ON_DISK,
    "history reads": history_reads.READS,
    "application": application.OF_THE_APP,
    "bursts": ordinary.BURSTS,
    "settings": ordinary.SETTINGS,
    "lessons": lessons.SAFEGUARDS,
    "promptness": ordinary.DELAYS,
    deployments.AREA: deployments.DEPLOYMENTS,
}
MUTANTS: Final = {bug.name: replace(bug, area=area) for area, bugs in AREAS.items() for bug in bugs}
"""Has all mutants by their names, which `quorker sim ls --all` lists."""

FAST_RUNS: Final = 60


def mutant_named(name: str, where: str) -> Mutant:
    """Return the mutant of that name. Raises `InvalidInput`; `where` starts the message."""
    if name not in MUTANTS:
        raise InvalidInput(f"{where}: there is no mutant {name!r}; `quorker sim ls --all` lists them")
    return MUTANTS[name]


def with_bug(name: str) -> AbstractContextManager[None]:
    """Return a context in which this mutant is planted, or none for "". Raises `InvalidInput`."""
    return planted(mutant_named(name, "--mutant")) if name else nullcontext()


def fast() -> list[Mutant]:
    """Return the bugs that a few runs find."""
    return [mutant for mutant in MUTANTS.values() if not mutant.equivalent and _cost(mutant) <= FAST_RUNS]


def _cost(mutant: Mutant) -> int:
    """Estimate the cost of finding a bug. A run with a job store costs three times as much as one
    without, and ten times more again if it exhausts its event budget. A run of the stack engine is
    never cheap."""
    case = _first_case(mutant.case)
    if isinstance(case.subject, OnStack):
        return mutant.budget * FAST_RUNS
    with_jobs = not isinstance(case.subject, BareRaft)
    spends_events = with_jobs and "event budget" in mutant.oracles
    return mutant.budget * (3 if with_jobs else 1) * (10 if spends_events else 1)


@cache
def _first_case(make_case: Callable[[int], Case]) -> Case:
    """Many bugs share their cases, and a case takes milliseconds to make."""
    return make_case(0)
