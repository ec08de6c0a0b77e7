"""Confirms, after the user's checks, that no server stays at a status 5xx.

A 5xx during a fault is normal, but one that lasts is a bug, as when a crash has torn a file. An
*endpoint* is a host with a method and a path. A path may contain an id, so the requests that one
function makes at the same position form an endpoint too. If its last answers to the workload were
undeclared 5xx, the clients repeat those calls, and the last one that got another status. The run
fails if they all still get a 5xx when the patience is over.

A repeated write is a duplicate, which the workload may never make, and which a server may answer
with 500 too. So three rules keep the repetition from causing its own failure. Only an endpoint that
has failed after the faults, or several times in a row, is suspect. It is excused if the repetition
makes a program raise an error that the run has not seen before. And if nothing shows that a new
request would fail too, the run is only not tested.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple, TypeAlias

from quorker_sim.cases.units import duration_text
from quorker_sim.harness.handles import ClientCall, SimulatedCluster, request_words
from quorker_sim.programs.network.http_exchanges import Exchange
from quorker_sim.programs.processes.caller import Caller
from quorker_sim.programs.processes.hosts import ProgramStack
from quorker_sim.programs.verdict.answering_again import (
    FAILURES_IN_A_ROW,
    function_of,
    lasting_failure,
    patience_of,
)
from quorker_sim.programs.verdict.errors import UNAVAILABLE
from quorker_sim.world.violation import Violation

RECOVERING: Final = "servers recover after the faults"
NOT_IDEMPOTENT: Final = ("POST", "PATCH")
Endpoint: TypeAlias = tuple[str, str, str]  # the host, the method, and a path or a place in a function


class _Answer(NamedTuple):
    call: ClientCall
    exchange: Exchange


@dataclass(slots=True)
class _Answers:
    """Holds the last answers of one endpoint."""

    working: list[_Answer] = field(default_factory=list[_Answer])  # at most one
    failing: list[_Answer] = field(default_factory=list[_Answer])  # all since then


class ServerErrors:
    """Repeats calls in a run whose checks have passed."""

    def __init__(self, stack: ProgramStack, cluster: SimulatedCluster, callers: Mapping[int, Caller]) -> None:
        self._stack = stack
        self._cluster = cluster
        self._callers = callers
        self._errors = stack.errors.evidence.errors  # those of the last round

    async def violation(self) -> Violation | None:
        for endpoint, answers in self._last_answers().items():
            failing = answers.failing
            if len(failing) < FAILURES_IN_A_ROW and not self._has_failed_after_faults(failing):
                continue
            calls = [each.call for each in (*answers.working, *failing[-FAILURES_IN_A_ROW:])]
            began_ns = self._stack.world.now_ns()
            last = await lasting_failure(self._stack, partial(self._round, endpoint, calls), began_ns)
            if last is None:
                continue
            host, method, _ = endpoint
            words = self._words(host, last)
            remedy = f"if it answers so on purpose, add {last.exchange.status} to `expected_errors`"
            if method not in NOT_IDEMPOTENT or self._fails_new_requests(failing, last.exchange.status):
                detail = f"{words}. If the recovery takes longer, raise `wait_seconds`; {remedy}"
                return Violation(RECOVERING, detail, blames=host)
            doubt = "but it may only refuse a duplicate: make a new such request in `check`"
            self._cluster.evidence.gaps.setdefault("server error", f"{words}, {doubt}; {remedy}")
        return None

    def _last_answers(self) -> dict[Endpoint, _Answers]:
        answered = [
            (endpoint, _Answer(call, exchange))
            for call, exchanges in self._stack.errors.exchanges.items()
            for endpoint, exchange in _last_by_endpoint(call, exchanges).items()
        ]
        found: dict[Endpoint, _Answers] = {}
        for endpoint, answer in sorted(answered, key=lambda each: each[1].exchange.answered_ns):
            if self._is_failure(answer.exchange):
                found.setdefault(endpoint, _Answers()).failing.append(answer)
            else:
                found[endpoint] = _Answers([answer])
        return found

    def _is_failure(self, exchange: Exchange) -> bool:
        return exchange.status >= 500 and exchange.status not in self._stack.errors.expected_statuses

    def _has_failed_after_faults(self, failing: Sequence[_Answer]) -> bool:
        return any(each.call.called_ns > (self._cluster.faults_end_ns or 0) for each in failing)

    def _fails_new_requests(self, failing: Sequence[_Answer], status: int) -> bool:
        """Return whether the status of a repeated write has another cause than the duplicate."""
        alike = [each for each in failing if each.exchange.status == status]
        has_known_cause = status == UNAVAILABLE or bool(self._errors)
        return bool(alike) and (has_known_cause or self._has_failed_after_faults(alike))

    async def _round(self, endpoint: Endpoint, calls: Sequence[ClientCall]) -> _Answer | None:
        """Repeat the calls. Return the last answer if all have failed without a new error."""
        self._errors.clear()
        last = None
        for call in calls:
            caller = self._callers[call.client]
            await caller.repeat(call)
            exchange = _last_by_endpoint(call, caller.repeated_exchanges).get(endpoint)
            if exchange is None or not self._is_failure(exchange):
                return None
            last = _Answer(call, exchange)
        return last if self._errors.keys() <= self._cluster.evidence.errors.keys() else None

    def _words(self, host: str, last: _Answer) -> str:
        call, exchange = last
        return (
            f"{host} keeps answering {exchange.request:.80} with HTTP status {exchange.status}: c{call.client} "
            f"repeats {request_words(call)} in vain for {duration_text(patience_of(self._stack))} after the checks"
        )


def _last_by_endpoint(call: ClientCall, exchanges: Iterable[Exchange]) -> dict[Endpoint, Exchange]:
    by_path = {(each.server.partition(":")[0], each.request): each for each in exchanges if each.status}
    found: dict[Endpoint, Exchange] = {}
    for position, ((host, request), exchange) in enumerate(by_path.items()):
        method, _, path = request.partition(" ")
        for place in (path, f"{function_of(call)} {position}"):
            found[host, method, place] = exchange
    return found
