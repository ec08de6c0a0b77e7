"""Writes log lines for operators: one for each election, finding and slow snapshot."""

from collections.abc import Generator, Iterable
from contextlib import contextmanager
from typing import Final

from quorker_core.member.findings import KINDS, Finding
from quorker_core.raft.messages import NOBODY, NodeId
from quorker_transport.clock import monotonic_ms
from quorker_transport.loggers import get_logger

log = get_logger("quorker.transport.node")

SLOW_MS: Final = 5_000
# A problem (a `Finding`) is logged as ended only after it has been gone this long, because the
# finding about a store at its limit comes and goes often.
CLEARED_MS: Final = 5_000


class StatusLog:
    """Logs each change of the leader, and when each problem (a `Finding`) begins and ends."""

    def __init__(self, node: NodeId) -> None:
        self._node = node
        self._leader = (NOBODY, 0)
        self._since_ms: dict[tuple[str, str], int] = {}
        self._logged: dict[tuple[str, str], int] = {}  # when each logged finding was last seen

    def on_leader(self, leader: NodeId, term: int) -> None:
        """Log the leader and its term if they are new."""
        if leader != NOBODY and (leader, term) != self._leader:
            self._leader = leader, term
            role = "leads" if leader == self._node else f"follows node {leader}"
            log.info("node %s %s in term %s", self._node, role, term)

    def on_findings(self, findings: Iterable[Finding], now_ms: int) -> None:
        """Compare all present findings with the earlier ones, and log the differences."""
        present = {finding.key: finding for finding in findings}
        self._since_ms = {key: self._since_ms.get(key, now_ms) for key in present}
        for key, finding in present.items():
            if key in self._logged:
                self._logged[key] = now_ms
            elif now_ms - self._since_ms[key] >= 1000 * KINDS[finding.code].log_after_seconds:
                self._logged[key] = now_ms
                log.warning("node %s: %s", self._node, finding)
        for key, seen_ms in list(self._logged.items()):
            if key not in present and now_ms - seen_ms >= CLEARED_MS:
                del self._logged[key]
                code, subject = key
                log.warning(
                    "node %s no longer reports [%s]%s", self._node, code, subject and f" for {subject!r}"
                )


@contextmanager
def log_if_slow(what: str, *about: object) -> Generator[None]:
    """Log how long the block took, if that was long."""
    began = monotonic_ms()
    try:
        yield
    finally:
        took = monotonic_ms() - began
        if took >= SLOW_MS:
            log.warning(f"{what} took %s s", *about, took // 1000)
