"""Sends requests that depend on the state of the run.

An operation on a random job at a random time rarely hits the millisecond in which the job ends or
expires. So these clients look at the oracles' store and at the uncommitted log entries, which no
real client can see. They send only commands that a real client could have sent by chance.
"""

from functools import partial
from typing import Final

from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import ENDED
from quorker_core.jobs.store import JobStore
from quorker_sim.client_requests.store import K, Ways
from quorker_sim.cluster.cases.operations import BulkOp, DrawnOp
from quorker_sim.cluster.stories.facts import name_in
from quorker_sim.oracles.queries import SURVEY
from quorker_sim.workloads.drawn_requests import DrawnRequests
from quorker_sim.world.randomness import Stream

LOOK_EVERY_MS: Final = 4
LOOKS_MAX: Final = 60
NEAR_MS: Final = 20
JUST_ENDED: Final = "aimed at a job that has just ended"
NEARLY_DUE: Final = "aimed at a job whose time is nearly up"
IN_PROPOSAL: Final = "aimed at a job that an uncommitted entry names"


class AimedRequests(DrawnRequests):
    """Performs the operations `bulk`, `aim` and `survey`."""

    def ways(self) -> Ways:
        return {**super().ways(), K.BULK: self.bulk, K.SURVEY: self.survey, K.AIM: self.aim}

    def bulk(self, op: BulkOp) -> None:
        """Enqueue plain jobs of one queue in one command, as real clients do under load."""
        self.enqueue(*[self.client.new_job(op) for _ in range(op.count)])

    def survey(self, op: DrawnOp) -> None:
        self.client.store_requests.query(SURVEY, str(op.draw), linearizable=bool(op.draw & 1))

    def aim(self, op: DrawnOp) -> None:
        """Wait briefly for a job that has just ended, is nearly due, or is named in an uncommitted
        entry. Then send random commands about that job."""
        draw = self.draw(op, "aim")
        self._look_for(draw.choice((JUST_ENDED, NEARLY_DUE, IN_PROPOSAL)), draw, LOOKS_MAX)

    def _look_for(self, situation: str, draw: Stream, looks: int) -> None:
        oracles = self.client.oracles
        jobs = self._jobs_in(situation, oracles.current_store())
        if targets := [job for job in jobs if name_in(job.spec.args) in oracles.orders]:
            self.client.note(situation)
            self.send_commands(draw.choice(targets).id, draw)
        elif looks:
            self.client.later(LOOK_EVERY_MS, partial(self._look_for, situation, draw, looks - 1))

    def _jobs_in(self, situation: str, store: JobStore) -> list[Job]:
        jobs = [*store.jobs.values()]
        if situation == JUST_ENDED:
            return [
                job
                for job in jobs
                if job.current and job.state in ENDED and job.current.at_wt >= store.wt - NEAR_MS
            ]
        if situation == NEARLY_DUE:
            return [job for job in jobs if _is_nearly_due(store, job)]
        proposed = self.client.oracles.proposed()
        return [job for job in jobs if job.id.encode() in proposed] if proposed else []


def _is_nearly_due(store: JobStore, job: Job) -> bool:
    """Return whether the job will soon be evicted, time out, lose its key, be due or expire."""
    unique = store.unique_keys.get(store.unique_keys.held_by(job) or "")
    lease = store.leases.get(job.token)
    ends_lt = job.expires_lt, lease.deadline_lt if lease else 0, unique.expires_lt if unique else 0
    left_ms = [lt - store.lt for lt in ends_lt if lt]
    left_ms += [wt - store.wt for wt in (job.due_wt, store.start_by.get(job.id)) if wt]
    return any(each <= NEAR_MS for each in left_ms)
