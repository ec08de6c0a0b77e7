"""Proposes smaller variants of the cases of quorker's cluster."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from quorker_sim.cases.case import Case
from quorker_sim.cases.devices import NetworkKnobs
from quorker_sim.cases.subjects import Subject, UsersSimulation
from quorker_sim.cluster.cases.operations import OF_MEMBERSHIP, Op
from quorker_sim.cluster.cases.subjects import (
    BareRaft,
    Members,
    OnCore,
    SimulationOnStack,
    StoreAlone,
    WithClients,
)
from quorker_sim.cluster.cases.variants import with_jobs
from quorker_sim.search.reductions import (
    Candidates,
    Reductions,
    Setting,
    Size,
    line_about,
    with_clients_up_to,
)
from quorker_sim.world.units import MS


class OfCluster(Reductions):
    lists = ("plan", "traps", "ops", "custom", "moves")
    sections = ("raft", "network", "disk", "machine", "jobs", "sizes", "store", "deployment")
    switches = (
        ("dead_in_calm", 0),
        ("thorough", False),
        ("steady", False),
        ("restores", False),
        ("prompt", False),
        ("monotonic_restarts", False),
        ("loses_commits", False),
        ("election_ms", 0),
    )
    counts = ("clients", "colocated")

    def with_fewer_clients(self, case: Case) -> Candidates[Case]:
        yield from ()


class OfMembers(OfCluster):
    def smaller_items(self, case: Case) -> dict[str, Callable[[Any], Candidates[object]]]:
        ways = super().smaller_items(case)
        clocks = ways.pop("clocks")
        return ways | {"ops": _smaller_op, "clocks": clocks}

    def with_fewer_nodes(self, case: Case) -> Candidates[Case]:
        subject = case.of(Members).subject
        least = subject.voters if isinstance(subject, UsersSimulation) else 1
        for voters in range(least, subject.voters + 1):
            for spares in range(subject.spares + 1):
                if (voters, spares) != (subject.voters, subject.spares):
                    yield (
                        self._resized(case.of(Members), voters, spares),
                        f"{voters} voters and {spares} spares",
                    )

    def _resized(self, case: Case[Members], voters: int, spares: int) -> Case[Members]:
        nodes = voters + spares
        has_clients = case.subject.clients > 0
        ops = (
            op if has_clients and op.kind not in OF_MEMBERSHIP else _up_to(nodes, op)
            for op in case.subject.ops
        )
        subject = replace(case.subject, voters=voters, spares=spares, ops=tuple(ops))
        if isinstance(subject, OnCore):
            subject = replace(subject, dead_in_calm=min(subject.dead_in_calm, (voters - 1) // 2))
        return replace(
            case,
            subject=subject,
            clocks=case.clocks[:nodes] + case.clocks[len(case.nodes) :],
            plan=tuple(replace(fault, node=min(fault.node, nodes)) for fault in case.plan),
        )

    def size_of(self, case: Case) -> Size:
        size = super().size_of(case)
        subject = case.of(Members).subject
        return size._replace(
            amounts=size.amounts + sum(op != op.with_defaults() for op in subject.ops),
            odd_times=sum(op.at_ns % MS > 0 for op in subject.ops),
        )

    def describe(self, case: Case) -> str:
        return line_about(case, len(case.of(Members).subject.ops))


class OfClients(OfMembers):
    def with_fewer_clients(self, case: Case) -> Candidates[Case]:
        """Also yield cases with fewer clients inside members."""
        subject = case.of(WithClients).subject
        for clients in range(1, subject.jobs.clients + 1):
            ops = tuple(op if op.kind in OF_MEMBERSHIP else _up_to(clients, op) for op in subject.ops)
            for colocated in range(min(subject.jobs.colocated, clients) + 1):
                jobs = replace(subject.jobs, clients=clients, colocated=colocated)
                fewer = case.with_subject(replace(subject, jobs=jobs, ops=ops))
                yield with_clients_up_to(clients, fewer), f"{clients} clients, {colocated} of them in members"

    def _resized(self, case: Case[Members], voters: int, spares: int) -> Case[Members]:
        resized = super()._resized(case, voters, spares).of(WithClients)
        return with_jobs(resized, colocated=min(resized.subject.jobs.colocated, voters))

    def size_of(self, case: Case) -> Size:
        size = super().size_of(case)
        return size._replace(clients=size.clients + case.of(WithClients).subject.jobs.colocated)


class OfUsersCodeOnStack(OfClients):
    is_slow = True

    def unusual_settings(self, case: Case) -> list[Setting]:
        settings = super().unusual_settings(case)
        if case.network.median_ns >= NetworkKnobs().median_ns:
            return settings
        # On the slower default network, a timeout could take the place of the bug.
        return [each for each in settings if each[:2] != ("network", "median_ns")]


class OfStoreAlone(OfCluster):
    """Knows that the moves of a store have no times."""

    def reseeds(self, asked: int) -> int:
        """Each move has its own random numbers, so another seed would only lose the failure."""
        return 0

    def until(self, end_ns: int, case: Case) -> Case:
        return case

    def with_less_chaos(self, case: Case) -> Candidates[Case]:
        yield from ()

    def size_of(self, case: Case) -> Size:
        return super().size_of(case)._replace(requests=len(case.of(StoreAlone).subject.moves))

    def describe(self, case: Case) -> str:
        subject = case.of(StoreAlone).subject
        noun = "move" if len(subject.moves) == 1 else "moves"
        return f"{len(subject.moves)} {noun} of a store at level {subject.store.level}"


def reductions_of_cluster(subject: Subject) -> Reductions:
    by_kind: dict[type[Subject], type[Reductions]] = {
        StoreAlone: OfStoreAlone,
        BareRaft: OfMembers,
        SimulationOnStack: OfUsersCodeOnStack,
    }
    return by_kind.get(type(subject), OfClients)()


def _up_to[T: Op](count: int, op: T) -> T:
    """Let the member or client `count` take over the operation of one with a higher number."""
    return replace(op, node=min(op.node, count))


def _smaller_op(op: Op) -> Candidates[Op]:
    """Yield the operation with default options, and at a whole millisecond."""
    yield op.with_defaults(), f"a plain {op.kind}"
    yield replace(op, at_ns=op.at_ns - op.at_ns % MS), f"{op.kind} at {op.at_ns // MS} ms"
