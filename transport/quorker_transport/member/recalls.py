"""Reads the jobs that deferred commands need from the history, and submits them to the log.

`quorker_core.jobs.history.recall` explains the protocol.
"""

from collections.abc import Callable
from itertools import islice
from typing import Final

import trio

from quorker_core.history.recalls import Recall, failed_recall
from quorker_core.jobs.commands.catalogue import RecallJobs
from quorker_core.jobs.commands.outcome import Deferred
from quorker_core.member.replica import Replica, submit_own
from quorker_transport.member.job_history import HistoryService

JOBS_AT_ONCE: Final = 64
# The time limit for reading the history. It is short, because a client that waits for a reply does
# not renew its session.
READ_SECONDS: Final = 4.0


class RecallService:
    """Answers the commands of this member's clients that the store deferred, because their jobs may
    be in the history on disk."""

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
                await self._answer_some()

    async def _answer_some(self) -> None:
        """Answer the oldest waiting commands with one read of the history. If the read fails,
        refuse all waiting commands, so that they do not time out one after the other."""
        recalls = list[Recall]()
        job_ids = set[str]()
        node = self._replica.node_id
        for deferred in islice(self._waiting.values(), JOBS_AT_ONCE):
            if len(job_ids) < JOBS_AT_ONCE:
                recalls.append(Recall(self._replica.store, deferred))
                job_ids.update(recalls[-1].job_ids)
        try:
            with trio.fail_after(READ_SECONDS):
                results = await self._history.find(sorted(job_ids))
            served = [each for each in recalls if each.can_use(results)] or recalls
            commands = [each.command(results) for each in served]
        except Exception as error:  # noqa: BLE001  # no failure of the history may stop the member
            why = str(error) or f"the history of member {node} does not answer: try again"
            commands = [failed_recall(each, why) for each in self._waiting.values()]
        for command in commands:
            self._submit(command)

    def _submit(self, command: RecallJobs) -> None:
        deferred = self._waiting.pop((command.session, command.sequence))
        node = self._replica.node_id
        if command.records and not self._replica.has_space:
            why = f"no job can return from the history while the disk of member {node} is nearly full"
            command = failed_recall(deferred, f"{why}: free some space")
        # While a snapshot loads, it is unknown which records the history lacks. The command is then
        # dropped, and the client sends it again.
        if self._replica.loading is None:
            submit_own(self._replica, command)
            self._wake()
