"""Holds the App of one process, and what its tasks and callers need to report to the ledger."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextvars import ContextVar
from typing import Any, Final, TypeAlias

import trio

from quorker import App, JobHandle, NotApplied, Rejected
from quorker import Call as AppCall
from quorker_sim.real.application.calls import Call
from quorker_sim.real.application.ledger import Fact, Ledger
from quorker_sim.real.application.timeline import Timeline
from quorker_sim.real.devices import Process
from quorker_sim.stories.story import Kind
from quorker_transport.connection import Connection

Work: TypeAlias = Callable[[], Awaitable[object]]
this_program: Final = ContextVar["Program"]("simulated program")


class Program:
    """Stands for the application's code in one life of a process."""

    def __init__(self, app: App, process: Process, connection: Connection, ledger: Ledger) -> None:
        self.app, self.process, self.connection, self.ledger = app, process, connection, ledger
        self.running: dict[int, str] = {}  # job ids, by token
        self.slots = 0
        self.has_lent_slots = False

    @property
    def timeline(self) -> Timeline:
        """Return the timeline, with all entries that a member in this process has committed."""
        if not self.process.is_dead:
            self.process.on_io()
        return self.ledger.timeline

    def record(self, fact: Fact) -> None:
        """Record a fact, unless this process is dead and only unwinds."""
        if not self.process.is_dead:
            self.process.on_io()  # A member in this process may have committed entries unseen.
            self.ledger.record(fact)

    async def live(self) -> None:
        """Return only if this process is alive."""
        if self.process.is_dead:
            await trio.sleep_forever()

    def tell(self, text: str) -> None:
        if not self.process.is_dead:
            self.process.site.tell(self.process.name, Kind.OPERATION, text)

    def task_for(self, call: Call, **using: Any) -> Any:
        """Announce a call to the oracles, and return its task with its options."""
        self.ledger.intents.calls[call.name] = call
        self.record(lambda timeline: timeline.on_asked(call.name))
        return self.app.tasks[call.task].using(**{**call.using, **using})

    def prepare(self, call: Call, **using: Any) -> AppCall[Any]:
        """Announce a call, and return it in the form that the App enqueues."""
        made: AppCall[Any] = self.task_for(call, **using).call(*call.arguments)
        return made

    async def enqueue(
        self, calls: Sequence[Call], send: Callable[[], Awaitable[Sequence[JobHandle[Any]]]]
    ) -> Sequence[JobHandle[Any]]:
        """Let `send` enqueue prepared calls, and record its answer. It returns the last handles."""
        era = self.ledger.era
        self.tell(f"enqueues {'; '.join(f'{call.name} {dict(call.options)}' for call in calls[:4])}")
        try:
            handles = await send()
        except (NotApplied, Rejected):
            for call in calls if era == self.ledger.era else ():
                self.record(lambda timeline, name=call.name: timeline.on_refused(name))  # type: ignore[misc]
            raise
        self.tell(f"is told {', '.join(handle.id for handle in handles[:4])} for {calls[0].name}")
        for call, handle in (
            zip(calls[-len(handles) :], handles, strict=True) if era == self.ledger.era else ()
        ):
            self._on_acknowledged(call.name, handle.id)
        return handles

    def _on_acknowledged(self, name: str, job_id: str) -> None:
        self.record(lambda timeline: timeline.on_acknowledged(name, job_id))
