"""Demands that programs work as long as nothing disturbs them.

An error, a status 5xx or a timeout that comes before the first fault is an *incident*, unless the
user expects it. A wrong clock or a slow network counts as a fault.

Incidents are judged at the end of the run, for two reasons. Only then is it known whether a host
was still starting, because nothing tells a server that will listen soon from a worker that never
will. And the user's own checks come first, so a bug that also logs an error is reported by the
check that it breaks, and a saved failure still reaches that check.
"""

import math
from collections.abc import Collection, Iterator
from typing import Final, NamedTuple

from quorker_sim.cases.case import Case
from quorker_sim.cases.devices import ClockKnobs
from quorker_sim.cluster.cases.subjects import OnStack, SimulationOnStack
from quorker_sim.harness.summary import harmless
from quorker_sim.stack_engine.process import Process
from quorker_sim.world.units import MS, SECOND

WORKING: Final = "programs work without faults"
START_SECONDS: Final = 10  # how long a run waits for a server to listen, from the start of the run
AFTERMATH_NS: Final = 100 * MS  # until a refused or abandoned connection has had its effect
LATENCY_MAX_NS: Final = MS  # the default of a scenario file, and of the cases of Hypothesis


def has_healthy_world(case: Case[OnStack]) -> bool:
    """Return whether nothing but its planned faults disturbs a case."""
    is_slow = case.subject.fast_periods or case.network.median_ns > LATENCY_MAX_NS
    has_wrong_clock = any(clock != ClockKnobs() for clock in case.clocks)
    return not (is_slow or has_wrong_clock or case.subject.ops)


def is_plain(case: Case[SimulationOnStack]) -> bool:
    """Return whether a case has requests, and nothing that could excuse an incident."""
    return bool(case.subject.custom) and not (case.plan or case.traps) and has_healthy_world(case)


class Incident(NamedTuple):
    """Holds only text, because the frames of an error would keep its sockets open."""

    at_ns: int
    name: str  # of the host or the client
    text: str
    is_symptom: bool  # whether another incident may name its cause


class Incidents:
    """Collects the incidents of one run, and the times in which its hosts were starting."""

    def __init__(self, hosts: Collection[str]) -> None:
        self.ready_ns: float = math.inf  # when the `setup` methods began
        self.setup_end_ns: float = math.inf
        self.has_abandoned_call = False
        self._hosts = hosts
        self._incidents: list[Incident] = []
        self._dialed: dict[tuple[str, int], int] = {}  # the first time, by host and port
        self._listened: dict[tuple[str, int], int] = {}  # likewise
        self._abandoned: list[int] = []
        self._unavailable_ns: float = math.inf  # the first answer with status 503

    def add(self, process: Process, event: str, remedy: str, *, is_symptom: bool = False) -> None:
        text = harmless(f"before any fault, {event}: {remedy}")
        self._incidents.append(Incident(process.world.now_ns(), process.name, text, is_symptom))

    def on_dialed(self, host: str, port: int, now_ns: int) -> None:
        self._dialed.setdefault((host, port), now_ns)

    def on_listening(self, host: str, port: int, now_ns: int) -> None:
        self._listened.setdefault((host, port), now_ns)

    def on_unavailable(self, now_ns: int) -> None:
        """Note a status 503. `setup` may poll a server that answers so until it is ready."""
        self._unavailable_ns = min(self._unavailable_ns, now_ns)

    def on_abandoned(self, now_ns: int) -> None:
        """Note a call that has run out of time. Its server sees a broken connection."""
        self.has_abandoned_call = True
        self._abandoned.append(now_ns)

    def first(self) -> Incident | None:
        """Return the most telling incident that nothing excuses."""
        periods = [*self._excused_periods()]
        found = (
            each
            for each in self._incidents
            if each.at_ns >= self._start_end_ns(each.name)
            and not any(begin < each.at_ns <= end for begin, end in periods)
        )
        return min(found, key=lambda each: each.is_symptom, default=None)

    def may_be_starting(self, name: str) -> bool:
        """Return whether an incident of this host or client could be excused if the run went on."""
        is_silent_host = name in self._hosts and all(host != name for host, _ in self._listened)
        return is_silent_host or not self._dialed.keys() <= self._listened.keys()

    def _start_end_ns(self, name: str) -> float:
        """A host starts until it listens. One that never listens, such as a worker, may need the
        others, which perhaps create its tables."""
        if name not in self._hosts:
            return self.ready_ns
        own = [at_ns for (host, _), at_ns in self._listened.items() if host == name]
        early = [at_ns for at_ns in self._listened.values() if at_ns <= START_SECONDS * SECOND]
        listens_ns = min(own) if own else max(early, default=0)
        return max(self.ready_ns, listens_ns + 1)

    def _excused_periods(self) -> Iterator[tuple[float, float]]:
        for address, dialed_ns in self._dialed.items():
            if dialed_ns < (listened_ns := self._listened.get(address, 0)):
                yield dialed_ns - 1, listened_ns + AFTERMATH_NS
        for at_ns in self._abandoned:
            yield at_ns, at_ns + AFTERMATH_NS
        yield self._unavailable_ns - 1, self.setup_end_ns
