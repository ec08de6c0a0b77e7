"""Simulates a client that also enqueues, signals, cancels and runs durable jobs.

Besides the faults of the case, its runs are interrupted between any two requests, write after
their lease has ended, are cancelled just before they report, and sometimes have changed code.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Any, Final

from quorker_core.errors import QuorkerError, Rejected
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.steps import step_from_wire
from quorker_sim.cases.case import QUEUES
from quorker_sim.clients.bodies import BodyRun, Running, body_of
from quorker_sim.clients.client import SimClient
from quorker_sim.clients.drawn_values import SIGNALS
from quorker_sim.clients.requests import OUTCOME_MS, PATIENCE_MS, Resolve
from quorker_sim.oracles.steps import DURABLE, StepOracles
from quorker_sim.world.connection import SimQuery
from quorker_sim.world.randomness import Stream

OUTDATED: Final = 2  # the client that runs an older version of the task
INTERRUPTED_PPM: Final = 90_000
CHANGED_CODE_PPM: Final = 150_000
CANCELLED_PPM: Final = 250_000
CANCELLED_AT_REPORT_PPM: Final = 150_000


class DurableClient(SimClient):
    """Runs the bodies of durable jobs, and other jobs as every client does."""

    oracles: StepOracles  # pyright: ignore[reportIncompatibleVariableOverride]

    def start(self) -> None:
        self._loading: dict[int, c.JobGrant] = {}  # by token, which also numbers the query
        super().start()

    def subscribe(self) -> None:
        """Declare the durable task. A new cluster refuses that until it has raised its level."""

        def on_answer(_: object, error: QuorkerError | None) -> None:
            if isinstance(error, Rejected) and error.reason == "bad_command":
                self.later(self._knobs.retransmit_ms, self.subscribe)

        self.declares_tasks = False
        self.submit(c.Subscribe(QUEUES, self._knobs.slots if self.takes_jobs else 0), OUTCOME_MS, on_answer)

    def submit(self, command: c.Command, patience_ms: int, resolve: Resolve | None = None) -> None:
        """Send a command, with the durable task among the tasks of this worker."""
        if isinstance(command, c.Subscribe):
            tasks = command.tasks and (*command.tasks, DURABLE)
            command = replace(command, tasks=tasks, durable=((DURABLE, 1 if self.id == OUTDATED else 2),))
        elif isinstance(command, c.PrefetchJobs):
            command = replace(command, tasks=(*command.tasks, DURABLE))
        super().submit(command, patience_ms, resolve)

    def send_later(self, wait_ms: int, command: c.Command) -> None:
        self.later(wait_ms, partial(self.submit, command, PATIENCE_MS))

    def enqueue_durable(self, number: int) -> None:
        """Enqueue a durable job. Then send it signals, and perhaps cancel it."""
        args = b"durable %d" % number

        def on_answer(ids: Any, error: QuorkerError | None) -> None:
            if error is None:
                self._disturb(ids[0], Stream(self._world.case.seed, "signals", number))

        self.submit(c.EnqueueJobs((c.NewJob(DURABLE, args),)), OUTCOME_MS, on_answer)

    def _disturb(self, job_id: str, draw: Stream) -> None:
        for number in range(draw.below(6)):
            signal = c.SignalJob(job_id, draw.choice(SIGNALS), b"%d" % number, draw.choice(("", "", "key")))
            self.send_later(draw.log_uniform(1, 400), signal)
        if draw.chance(CANCELLED_PPM):
            self.send_later(draw.log_uniform(10, 600), c.CancelJob(job_id))

    def _execute(self, grant: c.JobGrant) -> None:
        if grant.task != DURABLE:
            super()._execute(grant)
            return
        if grant.steps is None:  # It was fetched before the task was declared.
            self._release(grant)
            return
        if grant.timeout_ms:
            self.later(grant.timeout_ms * 8 // 10, partial(self._stop, grant.token))
        self._beliefs.hold(grant.job_id, grant.token, self)
        self._executing[grant.token] = grant
        self._narrate(f"replays {grant.job_id} by {grant.token}")
        if grant.steps.records:
            self._load(grant)
        else:
            self._begin(grant, [])

    def _load(self, grant: c.JobGrant) -> None:
        """Ask for the job's records, and release the job if no answer comes."""
        self._loading[grant.token] = grant
        if (connection := self.connection) is not None:
            query = SimQuery(grant.token, "job_steps", grant.job_id, linearizable=True, min_index=self.seen)
            connection.to_member(connection.member.on_query, connection, query)
        self.later(PATIENCE_MS, partial(self._stop_loading, grant))

    def _stop_loading(self, grant: c.JobGrant) -> None:
        if self._loading.pop(grant.token, None):
            self._release(grant)

    def on_answer(self, number: int, index: int, value: Any) -> None:
        super().on_answer(number, index, value)
        if (grant := self._loading.pop(number, None)) is not None:
            self._begin(grant, [step_from_wire(row) for row in value["rows"]])

    def _begin(self, grant: c.JobGrant, records: list[c.StepRecord]) -> None:
        run = BodyRun(grant, records, self.oracles)
        if records and self._draw.chance(CHANGED_CODE_PPM):
            run.changed = self._draw.choice(records).place
        self._resume(grant, run.run(body_of(self._world.case.seed, grant.args)), None, None)

    def _resume(self, grant: c.JobGrant, run: Running[c.Command], value: Any, error: object) -> None:
        act = partial(self._release, grant) if error else partial(self._advance, grant, run, value)
        self.later(0, act)

    def _advance(self, grant: c.JobGrant, run: Running[c.Command], value: Any) -> None:
        try:
            request = run.send(value)
        except StopIteration as stop:
            self._end(grant, stop.value)
            return
        if grant.token not in self._executing or self._draw.chance(INTERRUPTED_PPM):
            self._release(grant)
            if isinstance(request, c.WriteStep):
                self.send_later(self._draw.log_uniform(1, 100), request)
        elif request is None:
            self.later(self._draw.log_uniform(1, 40), partial(self._advance, grant, run, None))
        else:
            self.submit(request, OUTCOME_MS, partial(self._resume, grant, run))

    def _release(self, grant: c.JobGrant) -> None:
        self._end(grant, c.ReleaseJob(grant.job_id, grant.token))

    def _end(self, grant: c.JobGrant, report: c.Command) -> None:
        self._stop(grant.token)
        if not isinstance(report, c.EndRun) and self._draw.chance(CANCELLED_AT_REPORT_PPM):
            self.submit(c.CancelJob(grant.job_id), PATIENCE_MS)
        if self.worker.on_finished(grant.token):
            self.submit(report, OUTCOME_MS)
