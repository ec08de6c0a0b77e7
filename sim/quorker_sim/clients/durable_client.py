"""Simulates a client whose worker sends drawn step records for durable jobs.

The client runs no task code and replays nothing: only the real stack runs `quorker.durable`. This
client lets steps, sleeps and signals meet the faults of a cluster, in runs that are much cheaper.
All other rules of durable jobs are left to the store's fuzzer.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Final

from quorker_core.errors import QuorkerError, Rejected
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.steps.commands import StepRecord
from quorker_core.replay import UNDO
from quorker_core.session_terms import Resolve
from quorker_sim.cases.case import QUEUES, Op, OpKind
from quorker_sim.clients.client import SimClient
from quorker_sim.clients.drawn_values import DURABLE, SIGNALS
from quorker_sim.clients.requests import OUTCOME_MS, PATIENCE_MS
from quorker_sim.world.kernel import MS

OUTDATED: Final = 2  # the client that runs an older version of the task
RECORDS_MAX: Final = 10  # the most step records of one job
ENDS_PPM: Final = 200_000  # the chance that a job's run ends after it writes a step record
INTERRUPTED_PPM: Final = 90_000


class DurableClient(SimClient):
    """Enqueues its share of `jobs.durable_jobs`, and runs other jobs as every client does."""

    def start(self) -> None:
        super().start()
        if self.incarnation:  # Only the first process enqueues durable jobs.
            return
        for _ in range(self.id - 1, self._knobs.durable_jobs, self._knobs.clients):
            self.later(self._draw.between(0, self._world.case.chaos_ns // MS // 2), self._enqueue_durable)

    def _enqueue_durable(self) -> None:
        job, order = self.new_job(Op(0, OpKind.ENQUEUE, self.id))
        if not self.calm:
            self.drawn_requests.enqueue((job._replace(task=DURABLE), order))

    def subscribe(self) -> None:
        """Declare the durable task. A new cluster refuses that until it has raised its format
        level."""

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

    def _send_later(self, wait_ms_max: int, command: c.Command, resolve: Resolve | None = None) -> None:
        self.later(
            self._draw.log_uniform(1, wait_ms_max), partial(self.submit, command, PATIENCE_MS, resolve)
        )

    # ------------------------------------------------------------------ runs

    def _execute(self, grant: c.JobGrant) -> None:
        if grant.steps is None:
            super()._execute(grant)
            return
        if grant.timeout_ms:
            self.later(grant.timeout_ms * 8 // 10, partial(self._stop, grant.token))
        self._beliefs.hold(grant.job_id, grant.token, self)
        self._executing[grant.token] = grant
        self._narrate(f"continues {grant.job_id} by {grant.token}")
        for _ in range(0 if self.calm else self._draw.below(4)):
            value, key = b"%d" % self._draw.below(1 << 32), self._draw.choice(("", "", "key"))
            self._send_later(100, c.SignalJob(grant.job_id, self._draw.choice(SIGNALS), value, key))
        self._continue(grant, None, None)

    def _continue(self, grant: c.JobGrant, _: object, error: QuorkerError | None) -> None:
        self.later(self._draw.log_uniform(1, 20), partial(self._advance, grant, has_failed=error is not None))

    def _advance(self, grant: c.JobGrant, *, has_failed: bool) -> None:
        """Write a step record, or end the run. An interrupted run releases its job and then tries a
        late write, which the store must refuse."""
        draw, records = self._draw, self.oracles.current_store().steps.of(grant.job_id).records
        waits = tuple(place for place, record in records.items() if record.state == "waiting")
        if (
            has_failed
            or grant.token not in self._executing
            or (not self.calm and draw.chance(INTERRUPTED_PPM))
        ):
            self._end(grant, c.ReleaseJob(grant.job_id, grant.token))
            late = c.WriteStep(grant.job_id, grant.token, StepRecord(f"late#{grant.token}", tries=1))
            self._send_later(100, late, self._note_refusal)
        elif waits and draw.below(4):
            self.later(
                draw.log_uniform(1, 30),
                partial(self._end, grant, c.EndRun(grant.job_id, grant.token, "park", waits)),
            )
        elif self.calm or len(records) >= RECORDS_MAX or draw.chance(ENDS_PPM):
            self._end(grant, self._report_of(grant))
        else:
            self.submit(self._write(grant, records), OUTCOME_MS, partial(self._continue, grant))

    def _note_refusal(self, _: object, error: QuorkerError | None) -> None:
        if isinstance(error, Rejected):
            self.note("stale step record refused")

    def _write(self, grant: c.JobGrant, records: dict[str, StepRecord]) -> c.WriteStep:
        assert grant.steps is not None
        if due := next((each for each in records.values() if each.state == "due"), None):
            return c.WriteStep(grant.job_id, grant.token, StepRecord(due.place, tries=due.tries + 1))
        draw, prefix = self._draw, UNDO if grant.steps.closing else ""
        new = partial(
            StepRecord, f"{prefix}call#{grant.token}.{len(records)}", delay_ms=draw.log_uniform(1, 200)
        )
        choices = (
            new(state=draw.choice(("done", "done", "failed", "waiting")), tries=1),
            new("sleep"),
            new("receive", signals=(draw.choice(SIGNALS),)),
        )
        return c.WriteStep(grant.job_id, grant.token, draw.choice(choices))

    def _report_of(self, grant: c.JobGrant) -> c.Command:
        if grant.steps is not None and grant.steps.closing:
            return c.EndRun(grant.job_id, grant.token, "closed")
        if way := 0 if self.calm else self._draw.choice((0, 0, 0, 1, 2)):
            return c.FailJob(grant.job_id, grant.token, "Error", "it happens", "", final=way > 1, delay_ms=10)
        return c.CompleteJob(grant.job_id, grant.token)

    def _end(self, grant: c.JobGrant, report: c.Command) -> None:
        self._stop(grant.token)
        if self.worker.on_finished(grant.token):
            self.submit(report, OUTCOME_MS)
