"""Simulates a client whose worker sends drawn step records for durable jobs.

The client runs no task code and replays nothing: only the stack engine runs `quorker.durable`. This
client lets durable jobs meet the other features of the store, in runs that are much cheaper. Like
other drawn commands, its records depend on the oracles' store, and include some that the store must
refuse.
"""

from dataclasses import replace
from functools import partial
from typing import Any, Final

from quorker_core.errors import QuorkerError, Rejected
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.steps.commands import ENCLOSABLE, StepRecord
from quorker_core.replay import UNDO
from quorker_core.session_terms import Resolve
from quorker_sim.client_requests.store import OUTCOME_MS, PATIENCE_MS
from quorker_sim.cluster.cases.operations import QUEUES, EnqueueOp
from quorker_sim.cluster.stories.facts import EDITED, name_in
from quorker_sim.workloads.jobs_on_core.client import SimClient
from quorker_sim.workloads.store_alone.fitting import skipping_if_possible
from quorker_sim.workloads.store_alone.values import DURABLE
from quorker_sim.world.randomness import Stream
from quorker_sim.world.text import fill, job_id
from quorker_sim.world.units import MS

OUTDATED: Final = 2  # the client that runs an older version of the task
# The first signal name is listed three times, so that a job often gets several signals of one name.
NAMES: Final = ("a", "b", "a", "a")
BRANCHES: Final = ("", "", "gather#1/0/", "gather#1/1/")  # the prefixes of the ids of step records
RECORDS_MAX: Final = 10  # the most step records of one job
ENDS_PPM: Final = 200_000  # the chance that a job's run ends after it writes a step record
INTERRUPTED_PPM: Final = 90_000
DELETED_PPM: Final = 60_000
REQUEUED_PPM: Final = 150_000  # the chance that a job is requeued after it has run
RESUME_AFTER_MS: Final = 30  # Half of the jobs that fail or are cancelled are requeued after this time.
CANCELLED_PPM: Final = 150_000  # the chance that a job is cancelled just before its outcome is reported


class DurableClient(SimClient):
    """Enqueues its share of `jobs.durable_jobs`, and runs other jobs as every client does."""

    def start(self) -> None:
        super().start()
        if self.incarnation:  # Only the first process enqueues durable jobs.
            return
        for _ in range(self.id - 1, self._knobs.durable_jobs, self._knobs.clients):
            self.later(self._draw.between(0, self._world.case.chaos_ns // MS // 2), self._enqueue_durable)

    def _enqueue_durable(self) -> None:
        job, order = self.new_job(EnqueueOp(0, self.id))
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
        self._narrate(fill("continues {} by {}", job_id(grant.job_id), grant.token))
        for _ in range(0 if self.calm else self._draw.below(4)):
            value = b"%d" % self._draw.below(1 << 32)
            key = self._draw.choice(("", "", "key"))
            self._send_later(100, c.SignalJob(grant.job_id, self._draw.choice(NAMES), value, key))
        self._continue(grant, None, None)

    def _continue(self, grant: c.JobGrant, _: object, error: QuorkerError | None) -> None:
        self.later(self._draw.log_uniform(1, 20), partial(self._advance, grant, has_failed=error is not None))

    def _advance(self, grant: c.JobGrant, *, has_failed: bool) -> None:
        """Write a step record, or end the run. An interrupted run releases its job and then tries a
        late write, which the store must refuse."""
        draw = self._draw
        records = self.oracles.current_store().steps.of(grant.job_id).records
        waits = tuple(place for place, record in records.items() if record.state == "waiting")
        is_closing = grant.steps is not None and grant.steps.closing  # Many jobs have nothing to undo.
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
                draw.log_uniform(1, 30), partial(self._end, grant, self._end_run(grant, "park", waits))
            )
        elif self.calm or len(records) >= RECORDS_MAX or draw.chance(ENDS_PPM * (3 if is_closing else 1)):
            self._end(grant, self._report_of(grant))
        else:
            self.submit(self._write(grant, records), OUTCOME_MS, partial(self._continue, grant))

    def _note_refusal(self, _: object, error: QuorkerError | None) -> None:
        if isinstance(error, Rejected):
            self.note("stale step record refused")

    def _write(self, grant: c.JobGrant, records: dict[str, StepRecord]) -> c.WriteStep:
        assert grant.steps is not None
        draw = self._draw
        drawn = self.drawn_requests.drawn
        drawn.prepare(draw)
        write = partial(c.WriteStep, grant.job_id, grant.token)
        if due := next((each for each in records.values() if each.state == "due"), None):
            return write(StepRecord(due.place, tries=due.tries + 1))
        prefix = UNDO if grant.steps.closing else draw.choice(BRANCHES)
        new = partial(StepRecord, f"{prefix}call#{grant.token}.{len(records)}")
        if not draw.below(4):
            kind = draw.choice([*ENCLOSABLE.values()]) if draw.below(4) else c.EnqueueJobs
            if command := drawn.command(kind, is_repeated=True):
                return write(new("command"), command)
        delay_ms = draw.log_uniform(1, 200)
        signals = (draw.choice(NAMES),)
        children = tuple(child for each in records.values() for child in each.children)
        choices = [
            new(state=draw.choice(("done", "done", "failed", "waiting")), tries=1, delay_ms=delay_ms),
            new("sleep", delay_ms=delay_ms),
            *2 * [new("receive", delay_ms=delay_ms, signals=signals)],
            new("any", delay_ms=delay_ms, jobs=children, signals=signals),
            new("commit") if draw.below(2) else new(tries=1),
        ]
        if drawn.job_id in drawn.store.jobs:  # Unlike a child, it may have moved to the history.
            choices.append(new("job", delay_ms=delay_ms, jobs=(drawn.job_id,)))
        if children:
            choices += [
                new("job", jobs=children[-1:]),
                new(draw.choice(("all", "cancel")), jobs=children),
            ] * 2
        # This random stream always makes the same choice for a job, like a task that repeats a step
        # in a loop.
        repeats = Stream(self._world.case.seed, "loop", grant.job_id)
        return write(skipping_if_possible(draw.choice((draw, repeats)).choice(choices), records.values()))

    def _end_run(self, grant: c.JobGrant, how: Any, waits: tuple[str, ...] = ()) -> c.EndRun:
        return c.EndRun(grant.job_id, grant.token, how, waits, args=name_in(grant.args) + EDITED + b"again")

    def _report_of(self, grant: c.JobGrant) -> c.Command:
        assert grant.steps is not None
        way = 0 if self.calm else self._draw.below(10)
        if way == 1:
            return self._end_run(grant, "quarantine")
        if grant.steps.closing or way == 2:
            return self._end_run(grant, "closed" if grant.steps.closing else "restart")
        if way in (3, 4, 5):
            return c.FailJob(grant.job_id, grant.token, "Error", "it happens", "", final=way > 3, delay_ms=10)
        return c.CompleteJob(grant.job_id, grant.token)

    def _end(self, grant: c.JobGrant, report: c.Command) -> None:
        self._stop(grant.token)
        if not self.calm and not isinstance(report, c.EndRun) and self._draw.chance(CANCELLED_PPM):
            self.submit(c.CancelJob(grant.job_id), PATIENCE_MS)
        elif not self.calm and isinstance(report, c.EndRun) and self._draw.chance(DELETED_PPM):
            self._send_later(20, c.DeleteJob(grant.job_id))
        records = self.oracles.current_store().steps.of(grant.job_id).records
        received = [
            place for place, each in records.items() if (each.kind, each.state) == ("receive", "done")
        ]
        if not self.calm and self._draw.chance(REQUEUED_PPM * (3 if received else 1)):
            place = self._draw.choice(self._draw.choice((["", *records], received or [""])))
            self._send_later(20, c.RequeueJob(grant.job_id, from_step=place))
        elif (
            not self.calm and isinstance(report, c.EndRun) and report.how == "closed" and self._draw.below(2)
        ):
            self.later(RESUME_AFTER_MS, partial(self.submit, c.RequeueJob(grant.job_id), PATIENCE_MS))
        if self.worker.on_finished(grant.token):
            self.submit(report, OUTCOME_MS)
