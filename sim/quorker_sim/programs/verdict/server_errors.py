"""Confirms, after the user's checks, that no server stays at a status 5xx.

A 5xx during a fault is normal, but one that lasts is a bug, as when a crash has torn a file. An
*endpoint* is a host with a method and a path. If its last answers to the workload were undeclared
5xx, the clients repeat those calls, and the last one that got another status. The run fails if
they all still get a 5xx when the patience is over.

A repeated write is a duplicate, which the workload may never make, and which a server may answer
with 500 too. So two rules keep the repetition from causing its own failure. Only an endpoint that
has failed after the faults, or several times in a row, is suspect. And it is excused if the
repetition makes a program raise an error that the run has not seen before.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, TypeAlias

import trio

from quorker_sim.cases.units import duration_text
from quorker_sim.harness.evidence import PATIENCE_NS
from quorker_sim.harness.handles import ClientCall, SimulatedCluster, request_words
from quorker_sim.programs.network.http_exchanges import Exchange
from quorker_sim.programs.processes.caller import Caller
from quorker_sim.programs.processes.hosts import ProgramStack
from quorker_sim.programs.verdict.answering_again import FAILURES_IN_A_ROW, PAUSE_SECONDS
from quorker_sim.world.violation import Violation

RECOVERING: Final = "servers recover after the faults"
Endpoint: TypeAlias = tuple[str, str]  # the host, and the method with the path


@dataclass(slots=True)
class _Answers:
    """Holds the last calls that one endpoint has answered."""

    working: list[ClientCall] = field(default_factory=list[ClientCall])  # at most one
    failing: list[ClientCall] = field(default_factory=list[ClientCall])  # all since then


class ServerErrors:
    """Repeats calls in a run whose checks have passed."""

    def __init__(self, stack: ProgramStack, cluster: SimulatedCluster, callers: Mapping[int, Caller]) -> None:
        self._stack = stack
        self._cluster = cluster
        self._callers = callers

    async def violation(self) -> Violation | None:
        for endpoint, answers in self._last_answers().items():
            calls = [*answers.working, *answers.failing[-FAILURES_IN_A_ROW:]]
            if self._is_suspect(answers.failing) and (violation := await self._confirm(endpoint, calls)):
                return violation
        return None

    def _last_answers(self) -> dict[Endpoint, _Answers]:
        answered = [
            (exchange, call)
            for call, exchanges in self._stack.errors.exchanges.items()
            for exchange in _last_by_endpoint(exchanges).values()
        ]
        found: dict[Endpoint, _Answers] = {}
        for exchange, call in sorted(answered, key=lambda each: each[0].answered_ns):
            if self._is_failure(exchange):
                found.setdefault(_endpoint_of(exchange), _Answers()).failing.append(call)
            else:
                found[_endpoint_of(exchange)] = _Answers([call])
        return found

    def _is_failure(self, exchange: Exchange) -> bool:
        return exchange.status >= 500 and exchange.status not in self._stack.errors.expected_statuses

    def _is_suspect(self, failing: Sequence[ClientCall]) -> bool:
        end_ns = self._cluster.faults_end_ns or 0
        return len(failing) >= FAILURES_IN_A_ROW or any(call.called_ns > end_ns for call in failing)

    async def _confirm(self, endpoint: Endpoint, calls: Sequence[ClientCall]) -> Violation | None:
        site = self._stack.site
        began_ns = site.now_ns()
        patience_ns = max(PATIENCE_NS, site.case.calm_ns)
        pause_seconds = PAUSE_SECONDS
        while status := await self._round(endpoint, calls):
            if site.now_ns() - began_ns >= patience_ns:
                return _violation_of(endpoint, status, calls[-1], patience_ns)
            await trio.sleep(pause_seconds)
            pause_seconds *= 2
        return None

    async def _round(self, endpoint: Endpoint, calls: Sequence[ClientCall]) -> int:
        """Repeat the calls. Return the last status if all have failed as before, and else 0."""
        errors = self._stack.errors.evidence.errors  # those since the checks
        errors.clear()
        status = 0
        for call in calls:
            caller = self._callers[call.client]
            await caller.repeat(call)
            answer = _last_by_endpoint(caller.repeated_exchanges).get(endpoint)
            if answer is None or not self._is_failure(answer):
                return 0
            status = answer.status
        return status if errors.keys() <= self._cluster.evidence.errors.keys() else 0


def _endpoint_of(exchange: Exchange) -> Endpoint:
    return exchange.server.partition(":")[0], exchange.request


def _last_by_endpoint(exchanges: Iterable[Exchange]) -> dict[Endpoint, Exchange]:
    return {_endpoint_of(each): each for each in exchanges if each.status}


def _violation_of(endpoint: Endpoint, status: int, call: ClientCall, patience_ns: int) -> Violation:
    host, request = endpoint
    return Violation(
        RECOVERING,
        f"{host} keeps answering {request:.80} with HTTP status {status}: c{call.client} repeats "
        f"{request_words(call)} in vain for {duration_text(patience_ns)} after the checks. If the recovery takes "
        f"longer, raise `wait_seconds`; if it answers so on purpose, add {status} to `expected_errors`",
        blames=host,
    )
