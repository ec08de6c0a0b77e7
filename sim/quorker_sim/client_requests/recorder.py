"""Records the commands and queries that a client sends for the operations of a case.

A client also sends commands of its own accord: it subscribes, reports jobs, releases locks and
probes the recovery. Nobody waits for those, so they are not calls.
"""

from collections.abc import Callable
from functools import partial
from typing import TypeAlias

from quorker_core.errors import NotApplied, QuorkerError, Rejected
from quorker_core.jobs.commands import catalogue as c
from quorker_core.packing import Decoded
from quorker_core.session_terms import Resolve
from quorker_sim.cluster.stories.facts import facts_of, name_of
from quorker_sim.cluster.stories.words import format_answer
from quorker_sim.oracles.applied_entries import Order
from quorker_sim.stories.calls import FAILED, OK, UNKNOWN
from quorker_sim.stories.events import EventKind
from quorker_sim.stories.story import Story
from quorker_sim.stories.words import format_value

OnRead: TypeAlias = Callable[[Decoded, QuorkerError | None, int], None]
"""Takes the value or the error of a query, and the log index that the value reflects."""


class CallRecorder:
    """Adds the calls of one client to the story, if the run records one."""

    def __init__(self, story: Story | None, client: int, is_dead: Callable[[], bool] = lambda: False) -> None:
        self._is_dead = is_dead  # The tasks of a killed process on the stack engine still unwind.
        self._story = story
        self._lane = f"c{client}"
        self._kind = ""  # of the operation that the client is performing

    def perform(self, kind: str, act: Callable[[], object]) -> None:
        """Call `act`, and count what it sends as calls of this kind."""
        before, self._kind = self._kind, str(kind)
        act()
        self._kind = before

    def continued(self, act: Callable[[], object]) -> Callable[[], object]:
        """Return `act` as a later part of the current operation."""
        return partial(self.perform, self._kind, act) if self._kind else act

    def skip(self, kind: str, reason: str) -> None:
        if self._story is not None:
            self._story.call(self._lane, kind, "").skip(reason)

    def on_probe(self, order: Order) -> None:
        """Record that a job only tests the recovery, so that stories leave it out."""
        order.is_probe = True
        if self._story is not None:
            facts_of(self._story).probes.append(order.ids)

    def on_work(self, token: int, work_ns: int) -> None:
        """Record when this work is done. If that is during a freeze, nothing is left to stop."""
        if self._story is not None:
            facts_of(self._story).work_ends_ns[token] = self._story.now() + work_ns

    def on_given_up(self, token: int) -> None:
        """Record that the client has stopped by itself, because this lease may be over."""
        if self._story is not None and not self._is_dead():
            facts_of(self._story).given_up.add(token)

    def begin_command(self, command: c.Command) -> Resolve:
        """Like `begin`, for a command, which may ask for jobs."""
        request = type(command).__name__
        if isinstance(command, c.EnqueueJobs | c.EnqueueUnique | c.EnqueueFollowUps | c.EnqueueBatch):
            return self.begin(request, jobs=tuple(name_of(job) for job in command.jobs))
        return self.begin(request)

    def begin(self, request: str, kind: str = "", jobs: tuple[bytes, ...] = ()) -> Resolve:
        """Record that a request is sent, and return the function that records its answer. `kind`
        replaces that of the current operation. See `CallRecord` for `jobs`."""
        story = self._story
        kind = str(kind) or self._kind
        if story is None or not kind:
            return unrecorded
        call = story.call(self._lane, kind, request)
        call.jobs = jobs

        def on_answer(value: Decoded, error: QuorkerError | None) -> None:
            if self._is_dead() or call.returned_ns is not None:
                return
            if error is None:
                call.end(story.now(), OK, format_value(value))
                if request == c.CreateJob.__name__:
                    call.jobs = (value,)
            else:
                call.end(
                    story.now(), FAILED if isinstance(error, NotApplied | Rejected) else UNKNOWN, str(error)
                )

        return on_answer

    def begin_read(self, name: str, about: str) -> OnRead:
        """Like `begin`, for a query. Its answer also becomes an event."""
        story = self._story
        if story is None or not self._kind:
            return unrecorded
        record = self.begin(f"{name} of {about}")
        asked_ns = story.now()

        def on_answer(value: Decoded, error: QuorkerError | None, index: int) -> None:
            record(value, error)
            if error is None and not self._is_dead():
                text = format_answer(name, about, value)
                story.add(self._lane, EventKind.READ, text, about=about, index=index, asked_ns=asked_ns)

        return on_answer


def unrecorded(_value: Decoded, _error: QuorkerError | None, _index: int = 0) -> None:
    """Take the answer to a request that is no call."""
