"""Sends requests that depend on the state of the run, and jobs in which several features meet.

An operation on a random job at a random time rarely hits the millisecond in which the job ends or
expires. So these clients look at the reference model and at the uncommitted log entries, which no
real client can see. They send only commands that a real client could have sent by chance.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Any, Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.bounds import UNTIL_START
from quorker_sim.cases.case import Op, OpKind
from quorker_sim.clients.job_requests import OF_CHAINS
from quorker_sim.clients.requests import Made, Requests
from quorker_sim.model.state import ENDED, ModelJob, ModelState
from quorker_sim.oracles.job_checks import EDITED, name_in
from quorker_sim.oracles.queries import SURVEY
from quorker_sim.world.randomness import Stream

LOOK_EVERY_MS: Final = 4
LOOKS_MAX: Final = 60
NEAR_MS: Final = 20
JUST_ENDED: Final = "aimed at a job that has just ended"
NEARLY_DUE: Final = "aimed at a job whose time is nearly up"
IN_PROPOSAL: Final = "aimed at a job that an uncommitted entry names"

RETRIES: Final = (
    c.RetryPolicy(attempts=0),
    c.RetryPolicy(attempts=0, on_exceed="delete"),
    c.RetryPolicy(attempts=3, delays_ms=(0, 30), jitter=True),
    c.RetryPolicy(attempts=3, base_ms=10),
)
START_RULES: Final = (
    c.StartRules("mutex", 1),
    c.StartRules("shared/rate", 0, 1, 20),
    c.StartRules("shared/pool", 2, tenant="a"),
    c.StartRules("order/0", ordered="hold"),
    c.StartRules("order/1", ordered="continue", tenant="b"),
    c.StartRules(tenant="b"),
    c.StartRules(),
)


class AimedRequests(Requests):
    """Performs the operations `bulk`, `blend`, `aim` and `survey`."""

    def bulk(self, op: Op) -> None:
        """Enqueue plain jobs of one queue in one command, as real clients do under load."""
        self.enqueue(*[self.client.new_job(replace(op, kind=OpKind.SEND)) for _ in range(op.count)])

    def survey(self, op: Op) -> None:
        self.client.store_requests.query(SURVEY, str(op.draw), linearizable=bool(op.draw & 1))

    def blend(self, op: Op) -> None:
        """Enqueue up to three jobs with the same random combination of options."""
        self.enqueue(*[self._blended(self.draw(op, "blend")) for _ in range(1 + op.draw % 3)])

    def _blended(self, draw: Stream, **fixed: Any) -> Made:
        job, order = self.job(draw.below(1 << 12) | 1)
        kept_ms = draw.log_uniform(10, 400)
        features: tuple[dict[str, Any], ...] = (
            {"tags": ("red", "blue")[draw.below(2) :], "headers": (("trace", "1"),)},
            {"retry": draw.choice(RETRIES)},
            {"retention_ms": draw.choice((kept_ms, c.RetentionByEnd(kept_ms, kept_ms, kept_ms)))},
            {"unique_key": f"blend {draw.below(3)}", "unique_ms": draw.choice((0, 60, 300, UNTIL_START))},
            {"start": draw.choice(START_RULES)._replace(within_ms=draw.choice((0, 0, 40, 300)))},
        )
        for options in (*draw.sample(features, draw.between(2, 4)), fixed):
            job = job._replace(**options)
        order.brief, order.shared = bool(job.retention_ms), bool(job.unique_key)
        return job, order

    def aim(self, op: Op) -> None:
        """Wait briefly for a job to be in a delicate situation, and then act on that job."""
        draw = self.draw(op, "aim")
        self._look_for(draw.choice((JUST_ENDED, NEARLY_DUE, IN_PROPOSAL)), draw, LOOKS_MAX)

    def _look_for(self, situation: str, draw: Stream, looks: int) -> None:
        oracles = self.client.oracles
        assert oracles.model is not None
        jobs = self._jobs_in(situation, oracles.model.state)
        if targets := [job for job in jobs if name_in(job.spec.args) in oracles.orders]:
            self.client.note(situation)
            target = draw.choice(targets)
            for _ in range(draw.between(1, 2)):
                self._act_on(target, draw)
        elif looks:
            self.client.later(LOOK_EVERY_MS, partial(self._look_for, situation, draw, looks - 1))

    def _jobs_in(self, situation: str, state: ModelState) -> list[ModelJob]:
        jobs = state.jobs.values()
        if situation == JUST_ENDED:
            return [job for job in jobs if job.state in ENDED and job.entered_lt >= state.lt - NEAR_MS]
        if situation == NEARLY_DUE:
            return [job for job in jobs if _is_nearly_due(state, job)]
        proposed = self.client.oracles.proposed()
        return [job for job in jobs if job.id.encode() in proposed] if proposed else []

    def _act_on(self, job: ModelJob, draw: Stream) -> None:
        """Change the job, or enqueue another job that refers to it."""
        spec, expected = job.spec, draw.choice(((), (job.state,)))
        changes: tuple[tuple[c.Command, ...], ...] = (
            (c.DeleteJob(job.id, expected),),
            (c.DeleteJobs((job.id,), expected), c.RestoreJob(job.id)),
            (c.RequeueJob(job.id, expected),),
            (c.RescheduleJob(job.id, delay_ms=draw.below(60), expected_states=expected),),
            (c.RequeueJob(job.id) if spec.unique_key else c.EditJob(job.id, name_in(spec.args) + EDITED),),
            (c.CancelBatch(spec.batch_id, 0) if spec.batch_id else c.RestoreJob(job.id),),
        )
        references: tuple[dict[str, Any], ...] = (
            {"parent_id": job.id, "on": draw.choice(OF_CHAINS)},
            {"unique_key": spec.unique_key, "unique_ms": spec.unique_ms, "batch_id": spec.batch_id},
        )
        if draw.chance(400_000):
            self.enqueue(self._blended(draw, **draw.choice(references)))
            return
        for command in draw.choice(changes):
            self.submit(command)


def _is_nearly_due(state: ModelState, job: ModelJob) -> bool:
    """Return whether the job will soon be evicted, time out, lose its key, be due or expire."""
    _, key_lt = state.unique.get(job.spec.unique_key, ("", 0))
    left_ms = [lt - state.lt for lt in (job.expires, state.deadlines.get(job.id), key_lt) if lt]
    left_ms += [wt - state.wt for wt in (job.due_wt, job.start_by) if wt]
    return any(each <= NEAR_MS for each in left_ms)
