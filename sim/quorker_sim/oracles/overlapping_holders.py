"""Checks that two processes never believe at once that they hold the same job or lock [T3, T4].

A running process stops at its local deadline, before the next holder starts. A frozen process
cannot stop, so an overlap with it is only counted and is no violation.
"""

from dataclasses import dataclass
from typing import Final, Protocol

from quorker_sim.cluster.stories.facts import facts_of
from quorker_sim.stories.events import EventKind
from quorker_sim.stories.trace import Trace
from quorker_sim.world.phrases import format_instant
from quorker_sim.world.text import Tag, Text, fill, job_id, tagged, values_in
from quorker_sim.world.violation import Violation

TIMED_OUT: Final = "timeout"  # the reason for revoking a job whose worker did not report in time


class Believer(Protocol):
    """Describes a process that may hold jobs or locks. `waking` means that it was frozen and has
    not read its clock since."""

    id: int

    @property
    def paused(self) -> bool: ...
    @property
    def waking(self) -> bool: ...


class Surroundings(Protocol):
    """Provides the true time and the records of a run, on simpy or on the stack engine."""

    trace: Trace

    def run_ns(self) -> int: ...
    def note(self, what: str) -> None: ...


@dataclass(slots=True)
class Belief:
    holder: Believer
    token: int
    since_ns: int
    may_overlap: bool  # true if no guarantee says that this holder stops in time


class Beliefs:
    """Tracks which process believes that it holds which job or lock, in true time."""

    def __init__(self, world: Surroundings) -> None:
        self._world = world
        self._held: dict[str, dict[int, Belief]] = {}
        self._revoked: set[int] = set()
        self._unaware: dict[tuple[str, int], Belief] = {}  # holders of revoked leases that have not stopped
        self._begun: set[int] = set()
        self._ended: dict[int, str] = {}  # how each lease has ended

    def revoke(self, what: str, token: int) -> None:
        """Record that the store has revoked a job or lock on purpose. Its holder may not know
        yet, so it is no longer judged, but the story shows it at work until it stops."""
        self._revoked.add(token)
        if belief := self._remove(what, token):
            self._unaware[what, token] = belief

    def is_revoked(self, token: int) -> bool:
        return token in self._revoked

    def expire(self, token: int, how: str = "its lease has expired") -> None:
        """Record that the store has ended a lease whose holder must have stopped by now."""
        self._ended[token] = how

    def job_holder(self) -> int:
        """Return the client that holds the newest lease of a job, or else of a lock, or 0."""
        leases = (
            (not values_in(what, Tag.LOCK), token, belief.holder.id)
            for what, held in self._held.items()
            for token, belief in held.items()
        )
        return max(leases, default=(False, 0, 0))[2]

    def check(self) -> None:
        """Check that no running process holds an expired lease. This also finds a holder that was
        excused as frozen, and continues after it has resumed."""
        for what, held in self._held.items():
            for token in self._ended.keys() & held.keys():
                holder = held[token].holder
                if not (holder.paused or holder.waking or held[token].may_overlap):
                    problem = (
                        f"c{holder.id} still holds {what} with token {token}, although {self._ended[token]}"
                    )
                    raise Violation("no overlap [T3]", problem, token=token)

    def hold(self, what: str, token: int, holder: Believer, *, may_overlap: bool = False) -> None:
        if token in self._revoked:
            return
        if token in self._begun:
            raise Violation(
                "started once", f"c{holder.id} starts {what} a second time with token {token}", token=token
            )
        self._begun.add(token)
        others = self._held.setdefault(what, {})
        earlier = [*others.values()]
        others[token] = Belief(holder, token, self._world.run_ns(), may_overlap)
        self._tell(EventKind.HOLD, "holds {} with {}", what, others[token])
        for other in earlier:
            if any(each.paused or each.waking for each in (other.holder, holder)):
                self._world.note("overlap with a frozen holder")
            elif other.token != token and not (may_overlap or other.may_overlap):
                raise Violation(
                    "no overlap [T3]",
                    f"c{holder.id} gets {what} with token {token}, "
                    f"but c{other.holder.id} has held it with token {other.token} since {format_instant(other.since_ns)} and has not stopped",
                    token=(token, other.token),
                )

    def let_go(self, what: str, token: int) -> None:
        if belief := self._remove(what, token) or self._unaware.pop((what, token), None):
            self._record_end(what, belief)

    def forget(self, holder: Believer) -> None:
        """Forget what a crashed process believed."""
        for what, held in self._held.items():
            for token in [token for token, belief in held.items() if belief.holder is holder]:
                self._record_end(what, held.pop(token))
        for what, token in [key for key, belief in self._unaware.items() if belief.holder is holder]:
            self.let_go(what, token)

    def _remove(self, what: str, token: int) -> Belief | None:
        belief = self._held.get(what, {}).pop(token, None)
        if belief is not None and not self._held[what]:  # `check` reads all of `_held` after each entry.
            del self._held[what]
        return belief

    def _record_end(self, what: str, belief: Belief) -> None:
        story = self._world.trace.story
        if story is not None and not facts_of(story).is_cut_off:
            self._tell(EventKind.LET_GO, "no longer holds {} with {}", what, belief)

    def _tell(self, kind: EventKind, template: str, what: str, belief: Belief) -> None:
        """Add an event. `what` is the id of a job, or comes from `fetch_of` or `lock_on`."""
        if (story := self._world.trace.story) is not None:
            what = what if isinstance(what, Text) else job_id(what)
            text = fill(template, what, tagged(Tag.TOKEN, belief.token, "token "))
            story.add(f"c{belief.holder.id}", kind, text, what=what, token=belief.token)
