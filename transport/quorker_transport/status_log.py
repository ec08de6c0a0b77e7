"""Log lines for operators: one for each election, lost majority, slow snapshot and wrong clock."""

from __future__ import annotations

import logging
from collections.abc import Callable, Generator, Mapping
from contextlib import contextmanager
from typing import Final

from quorker_core.raft.messages import NOBODY, NodeId
from quorker_transport.clock import monotonic_ms

log = logging.getLogger("quorker.transport.node")

SLOW_MS: Final = 5_000


class LeaderNews:
    """Tells who leads. `patience_ms`: how long there may be no leader before that is news too."""

    def __init__(self, node: NodeId, patience_ms: int, missing: Callable[[], str]) -> None:
        """`missing`: names the members that cannot be reached, or ""."""
        self._node = node
        self._patience_ms = patience_ms
        self._missing = missing
        self._last = (NOBODY, 0)
        self._gone_ms = 0  # since when there is no leader
        self._is_told = False

    def check(self, leader: NodeId, term: int, now_ms: int) -> None:
        """Call it often."""
        if leader == NOBODY:
            self._gone_ms = self._gone_ms or now_ms
            if not self._is_told and now_ms - self._gone_ms >= self._patience_ms:
                self._is_told = True
                why = self._missing() or "all members can be reached, but none is elected"
                log.warning("node %s: no member leads, so calls wait: %s", self._node, why)
            return
        if self._is_told or (leader, term) != self._last:
            role = "leads" if leader == self._node else f"follows node {leader}"
            after = f", after {(now_ms - self._gone_ms) // 1000} s without a leader" if self._is_told else ""
            level = logging.WARNING if self._is_told else logging.INFO
            log.log(level, "node %s %s in term %s%s", self._node, role, term, after)
        self._last, self._gone_ms, self._is_told = (leader, term), 0, False


class ClockNews:
    """Names members whose wall clocks differ from the leader's, and tells when they agree again."""

    def __init__(self) -> None:
        self._named: dict[NodeId, int] = {}

    def check(self, ahead_ms: Mapping[NodeId, int], leader: NodeId) -> None:
        """`ahead_ms`: of each such member; below 0 if it is behind."""
        if leader == NOBODY or ahead_ms == self._named:
            return
        for node, ms in ahead_ms.items():
            if self._named.get(node) != ms:
                log.warning(
                    "wall clock of node %s %s that of node %s, the leader: synchronize them, because schedules follow it",
                    *(node, difference_text(ms), leader),
                )
        for node in self._named.keys() - ahead_ms.keys():
            log.warning("wall clock of node %s agrees with the leader's again", node)
        self._named = dict(ahead_ms)


def difference_text(ahead_ms: int) -> str:
    """`is 3 s ahead of`."""
    return f"is {abs(ahead_ms) / 1000:,.0f} s {'ahead of' if ahead_ms > 0 else 'behind'}"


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
