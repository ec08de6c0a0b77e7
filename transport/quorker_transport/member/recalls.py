"""Reads the jobs that deferred commands need from the history, and submits them to the log.

`quorker_core.jobs.rules.recall` explains the protocol.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import trio

from quorker_core.history.recalls import Recall, failed_recall
from quorker_core.jobs.commands.batch import encode_group
from quorker_core.jobs.commands.catalogue import RecallJobs, encode
from quorker_core.jobs.commands.outcome import Deferred
from quorker_core.member.replica import Replica
from quorker_transport.member.job_history import HistoryService

READ_SECONDS: Final = 4.0  # A client that waits for a reply does not renew its lease.


class RecallService:
    """Answers the deferred commands of this member's clients, in their order."""

    def __init__(self, replica: Replica, history: HistoryService, wake: Callable[[], None]) -> None:
        self._replica = replica
        self._history = history
        self._wake = wake
        self._waiting: dict[tuple[int, int], Deferred] = {}
        self._has_work = trio.Event()

    def add(self, deferred: Deferred) -> None:
        """Queue a command. If its client repeats it meanwhile, it is still queued once."""
        self._waiting[deferred.session, deferred.sequence] = deferred
        self._has_work.set()

    async def run(self) -> None:
        """Answer commands until cancelled."""
        while True:
            await self._has_work.wait()
            self._has_work = trio.Event()
            while self._waiting:
                await self._answer(next(iter(self._waiting.values())))

    async def _answer(self, deferred: Deferred) -> None:
        """Answer one command. If the history fails, refuse all that wait, or their delays would add
        up."""
        recall, node = Recall(self._replica.store, deferred), self._replica.node_id
        try:
            with trio.fail_after(READ_SECONDS):
                command = recall.command(await self._history.find(recall.job_ids))
        except Exception as error:  # noqa: BLE001  # no failure of the history may stop the member
            why = str(error) or f"the history of member {node} does not answer: try again"
            for each in [*self._waiting.values()]:
                self._submit(failed_recall(each, why))
            return
        if command.records and not self._replica.has_space:
            why = f"no job can return from the history while the disk of member {node} is nearly full"
            command = failed_recall(deferred, f"{why}: free some space")
        self._submit(command)

    def _submit(self, command: RecallJobs) -> None:
        del self._waiting[command.session, command.sequence]
        if self._replica.loading is None:  # Else the gaps are unknown, and the client has to repeat.
            self._replica.submit(encode_group(0, 0, [(0, encode(command))]), self._replica.node_id)
            self._wake()
