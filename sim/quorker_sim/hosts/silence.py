"""Confirms, after the user's checks, that the hosts of a protocol answer again.

If the last request of a run has got no answer, and no request of the checks has, the client repeats
it, and the first and the last requests that succeeded. These repetitions are not in the history,
and their effects are not judged.

A single request may rightly wait, as for a lock, so any answer is enough. Each request goes to all
hosts of the class that first got it, and the run fails if none of them answers.

The same is then done for each single host, with its own requests. Its silence may be a bug, as in
a shard, or right, as in a deposed primary. Only the user knows, so it leaves the run not tested,
unless the host has set `may_stay_silent`.
"""

from collections.abc import Callable, Generator, Sequence
from contextlib import suppress
from typing import Any, Final

import simpy
from simpy.events import ProcessGenerator

from quorker_sim.cases.units import duration_text
from quorker_sim.harness.evidence import ANSWERED, IF_INTENDED, PATIENCE_NS
from quorker_sim.harness.handles import ClientCall, Done, SimulatedCluster, request_words
from quorker_sim.hosts.host import Host
from quorker_sim.world.units import MS, SECOND
from quorker_sim.world.violation import Violation

REPEATED: Final = 5  # of the first and of the last requests that have succeeded


class SilentHosts:
    """Repeats requests in a run whose checks have passed. `ask` sends a request to a host."""

    def __init__(
        self,
        cluster: SimulatedCluster,
        classes: Sequence[type[Host]],
        ask: Callable[[int, object, int, Done], None],
    ) -> None:
        self._cluster = cluster
        self._classes = dict(enumerate(classes, 1))
        self._ask = ask
        self._patience_ns = max(PATIENCE_NS, cluster.case.calm_ns)
        self._violation: Violation | None = None

    def judge(self, finish: Callable[[ProcessGenerator], None]) -> None:
        """Raise a `Violation` if no host answers, and note a gap if a single host does not.
        `finish` runs the world until a script has ended."""
        with suppress(Exception):  # A repeated request may rightly break an assertion.
            if calls := self._calls_to_repeat(*self._classes):
                finish(self._confirm_all(calls))
            for host in self._classes:
                if (
                    self._violation is None
                    and not self._may_stay_silent(host)
                    and (calls := self._calls_to_repeat(host))
                ):
                    finish(self._confirm_one(host, calls))
        if self._violation is not None:
            raise self._violation

    def _calls_to_repeat(self, *hosts: int) -> list[ClientCall]:
        """Return some calls of these hosts that have succeeded, and then their last call. Return
        none if the hosts are not suspect."""
        history = self._cluster.history
        calls = [call for call in history if call.host in hosts]
        working = [call for call in calls if call.ok]
        in_checks = history[self._cluster.calls_before_checks :]
        if not working or calls[-1].ok or working[-1] in in_checks:
            return []
        return [*dict.fromkeys(working[:REPEATED] + working[-REPEATED:]), calls[-1]]

    def _may_stay_silent(self, host: int) -> bool:
        return bool(self._cluster.hosts.get(host, self._classes[host]).may_stay_silent)

    def _confirm_all(self, calls: Sequence[ClientCall]) -> ProcessGenerator:
        kinds = self._classes
        requests = [
            (host, call.request) for call in calls for host in kinds if kinds[host] is kinds[call.host]
        ]
        if (yield from self._stays_silent(requests, "its last request")):
            call = calls[-2]
            self._violation = Violation(
                ANSWERED, f"{self._words(call)}; {IF_INTENDED}", blames=f"n{call.host}"
            )

    def _confirm_one(self, host: int, calls: Sequence[ClientCall]) -> ProcessGenerator:
        requests = [(host, call.request) for call in calls]
        is_silent = yield from self._stays_silent(requests, f"its last request to n{host}")
        if is_silent and not self._may_stay_silent(host):
            self._cluster.evidence.gaps.setdefault(
                "silent host",
                f"{self._words(calls[-2])}; if that is right, as for a deposed primary, write "
                f"`may_stay_silent = True` in the class {self._classes[host].__name__}",
            )

    def _stays_silent(
        self, requests: Sequence[tuple[int, object]], last: str
    ) -> Generator[simpy.Event, Any, bool]:
        env = self._cluster.env
        answered = env.event()
        end_ns = env.now + self._patience_ns
        wait_ns = SECOND

        def on_done(_: object, error: Exception | None) -> None:
            if error is None and not answered.triggered:
                answered.succeed()

        while not answered.triggered and env.now < end_ns:
            self._cluster.log(f"the client repeats earlier requests, because {last} got no answer")
            for host, request in requests:
                self._ask(host, request, self._patience_ns // MS, on_done)
            yield answered | env.timeout(wait_ns)
            wait_ns *= 2
        return not answered.triggered

    def _words(self, call: ClientCall) -> str:
        return (
            f"n{call.host} never answers again: {request_words(call)} has succeeded before, but the client repeats "
            f"it in vain for {duration_text(self._patience_ns)} after the checks. If the recovery takes longer, "
            "raise `wait_seconds`"
        )
