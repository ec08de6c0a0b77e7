"""Confirms, after the user's checks, that the hosts of a protocol answer again.

If the last request of a run has got no answer, and no request of the checks has, the client repeats
it, and the first and the last requests that succeeded. These repetitions are not in the history,
and their effects are not judged.

A single host may rightly be silent, as a backup is, and a single request may rightly wait, as for a
lock. So each request goes to all hosts of the class that first got it, and any answer is enough.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from simpy.events import ProcessGenerator

from quorker_sim.cases.units import duration_text
from quorker_sim.harness.evidence import ANSWERED, IF_INTENDED, PATIENCE_NS
from quorker_sim.harness.handles import ClientCall, Done, SimulatedCluster, request_words
from quorker_sim.world.units import MS, SECOND
from quorker_sim.world.violation import Violation

REPEATED: Final = 5  # of the first and of the last requests that have succeeded


class SilentHosts:
    """Repeats requests in a run whose checks have passed. `ask` sends a request to a host."""

    def __init__(
        self,
        cluster: SimulatedCluster,
        classes: Sequence[type],
        ask: Callable[[int, object, int, Done], None],
    ) -> None:
        self._cluster = cluster
        self._classes = classes
        self._ask = ask
        working = [call for call in cluster.history if call.ok]
        self._working = [*dict.fromkeys(working[:REPEATED] + working[-REPEATED:])]
        self._answered = cluster.env.event()
        self.violation: Violation | None = None

    @property
    def is_suspect(self) -> bool:
        history = self._cluster.history
        has_answered = any(call.ok for call in history[self._cluster.calls_before_checks :])
        return bool(self._working) and history[-1].unknown and not has_answered

    def confirm(self) -> ProcessGenerator:
        """Set `violation` unless a host answers."""
        cluster = self._cluster
        patience_ns = max(PATIENCE_NS, cluster.case.calm_ns)
        end_ns = cluster.env.now + patience_ns
        wait_ns = SECOND
        while not self._answered.triggered:
            if cluster.env.now >= end_ns:
                self.violation = _violation(self._working[-1], patience_ns)
                return
            cluster.log("the client repeats earlier requests, because its last request got no answer")
            for call in (*self._working, cluster.history[-1]):
                self._repeat(call, patience_ns // MS)
            yield self._answered | cluster.env.timeout(wait_ns)
            wait_ns *= 2

    def _repeat(self, call: ClientCall, timeout_ms: int) -> None:
        for host, kind in enumerate(self._classes, 1):
            if kind is self._classes[call.host - 1]:
                self._ask(host, call.request, timeout_ms, self._on_done)

    def _on_done(self, _: object, error: Exception | None) -> None:
        if error is None and not self._answered.triggered:
            self._answered.succeed()


def _violation(call: ClientCall, patience_ns: int) -> Violation:
    return Violation(
        ANSWERED,
        f"n{call.host} never answers again: {request_words(call)} has succeeded before, but the client repeats "
        f"it in vain for {duration_text(patience_ns)} after the checks. If the recovery takes longer, "
        f"raise `wait_seconds`; {IF_INTENDED}",
        blames=f"n{call.host}",
    )
