"""Decides which granted jobs run in this process, and which must stop because their lease is lost.

The state machine grants jobs to free slots of a session. This module starts each grant once, even
if it arrives twice, and names the jobs to stop when the session is lost or its local deadline
passes (guarantee T3). `quorker.worker` runs the jobs, `quorker_core.session` renews the session.

Tokens identify grants only within one session. The next session may be in a cluster with older
data, whose tokens are lower, or even the same. No grant can start twice because of that: a grant
belongs to one session, and the driver passes on only those of the current one.
"""

from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from typing import Final

from quorker_core import self_checks
from quorker_core.jobs.commands.catalogue import JobGrant

SEEN_MAX: Final = 4096  # four times the number of jobs that one session may hold at once


@dataclass(slots=True)
class RunningJobs:
    """Tracks the jobs of one session that run in this process, by token."""

    running: dict[int, JobGrant] = field(default_factory=dict[int, JobGrant])
    stopped: bool = False
    # Grants that must be returned, because a job of an ended session still runs under their token.
    clashing: list[JobGrant] = field(default_factory=list[JobGrant])
    _of_ended_sessions: set[int] = field(default_factory=set[int])  # a part of `running`
    _seen: set[int] = field(default_factory=set[int])
    _arrivals: deque[int] = field(default_factory=deque[int])  # the seen tokens, in order of arrival
    _seen_to: int = 0  # all tokens up to this one count as seen

    def successor(self) -> RunningJobs:
        """Return the state for the next worker of the session, which starts no grant again."""
        return replace(self, running={}, stopped=False, _of_ended_sessions=set())

    def on_session_ended(self) -> None:
        """Forget the tokens of the session. The jobs that still run are not reported any more,
        because their tokens are void, or belong to other jobs."""
        self._of_ended_sessions = set(self.running)
        self._seen = set()
        self._arrivals = deque()
        self._seen_to = 0

    def on_granted(self, grants: Iterable[JobGrant]) -> list[JobGrant]:
        """Return the granted jobs that should start now. A job grant that arrives twice is returned
        only once.

        Job grants may arrive out of order: after installing a snapshot, a member delivers skipped
        grants after newer ones.
        """
        started: list[JobGrant] = []
        seen = self._seen
        arrivals = self._arrivals
        for grant in grants:
            token = grant.token
            if token <= self._seen_to or token in seen:
                continue
            seen.add(token)
            arrivals.append(token)
            if token in self._of_ended_sessions:
                self.clashing.append(grant)
            else:
                self.running[token] = grant
                started.append(grant)
        if len(arrivals) > SEEN_MAX:
            oldest = [arrivals.popleft() for _ in range(len(arrivals) - SEEN_MAX)]
            seen.difference_update(oldest)
            self._seen_to = max(self._seen_to, *oldest)
        assert not self_checks.ON or len(seen) == len(arrivals), "each seen token is forgotten in its turn"
        return started

    def of_this_session(self) -> list[JobGrant]:
        """Return the running jobs whose grants belong to the current session."""
        return [grant for token, grant in self.running.items() if token not in self._of_ended_sessions]

    def on_finished(self, token: int) -> bool:
        """Forget a finished job. Returns whether this process still has to report it."""
        was_running = self.running.pop(token, None) is not None
        if token in self._of_ended_sessions:
            self._of_ended_sessions.remove(token)
            return False
        return was_running

    def on_cancelled(self, token: int) -> bool:
        """Return whether a job that the store took back runs here and must be stopped."""
        return token in self.running

    def give_up(self) -> list[int]:
        """Return the tokens of all jobs to stop, because the session is lost or past its local
        deadline."""
        return list(self.running)
