"""Passes the log of a real cluster, and what its clients were told, to the oracles of jobs."""

from collections.abc import Iterable
from typing import Final

from quorker_core.jobs.commands.new_job import JobGrant
from quorker_core.jobs.commands.outcome import ApplyResult
from quorker_core.jobs.records.lifecycle import SUCCEEDED
from quorker_core.jobs.store import JobStore
from quorker_core.raft.effects import Persist
from quorker_core.raft.messages import Entry
from quorker_sim.cluster.cases.knobs import RaftKnobs
from quorker_sim.cluster.cases.promised_times import MAINTENANCE_MS
from quorker_sim.cluster.stories.facts import facts_of
from quorker_sim.cluster.stories.words import format_record
from quorker_sim.oracles.applied_entries import JobOracles, Order
from quorker_sim.oracles.lease_times import fastest_ppm, pace_of
from quorker_sim.oracles.raft_checks import Oracles
from quorker_sim.stack_engine.loop import JumpingClock
from quorker_sim.stack_engine.oracles.leases import Holder
from quorker_sim.stack_engine.stack import Stack
from quorker_sim.world.violation import Violation

LOST: Final = "acknowledged is not lost"


class Checks:
    """Judges a `CommandWorkload`. The reference model cannot begin at a backup, so most of these
    checks end at a restore."""

    def __init__(self, stack: Stack) -> None:
        world = stack.world
        self.leases = stack.leases
        self.raft = Oracles({})
        self.raft.note = world.note
        self.jobs = JobOracles(
            self.raft, fastest_ppm(world.case), pace_of(world.case, MAINTENANCE_MS, RaftKnobs())
        )
        assert isinstance(world.clock, JumpingClock)
        world.clock.before_jump.append(lambda _: self._on_made(*stack.uncommitted()))
        if world.trace.story is not None:
            self.jobs.on_event = world.trace.story.decide
            facts_of(world.trace.story).orders = self.jobs.orders
        self.created_at: dict[str, int] = {}  # the log index of each job
        self.returned: set[str] = set()  # the jobs whose task has returned
        self.is_restored = False
        assert self.jobs.model is not None
        self._model = self.jobs.model.state
        self._world = world
        self._token_max = 0  # the highest token before the first restore

    def _on_made(self, *entries: Entry) -> None:
        """Date the entries that are new. Code takes no time, so they were made at this instant."""
        if entries:
            self.jobs.on_made(Persist(0, entries=entries), self._world.now_ns())

    def on_entry(self, node: int, entry: Entry, outcome: ApplyResult | None) -> None:
        self.raft.committed.append(entry)
        if outcome is not None:
            self._on_made(entry)
            self.jobs.on_applied(node, entry.index, outcome)
            for job_id in self._model.touched:
                self.created_at.setdefault(job_id, entry.index)
                self._check_success(job_id)

    def _check_success(self, job_id: str) -> None:
        job = self._model.jobs.get(job_id)
        if (
            job
            and job.state == SUCCEEDED
            and job_id not in self.returned
            and job_id not in self._model.foreign
        ):
            problem = f"{job_id} has succeeded, but its task never returned"
            raise Violation("reports are true", problem, job=job_id)

    def on_started(self, holder: Holder, grant: JobGrant) -> None:
        if not self.is_restored:
            self._token_max = max(self._token_max, grant.token)
        elif grant.token <= self._token_max:
            problem = (
                f"c{holder.id} gets token {grant.token} after a restore, "
                f"which is not higher than token {self._token_max} from before the restore"
            )
            raise Violation("tokens grow [C6]", problem, token=(grant.token, self._token_max))
        holder.start_job(grant)

    def lasting_jobs(self) -> list[str]:
        """Return the ids of the acknowledged jobs that no time to live removes during a run."""
        orders = self.jobs.orders.values()
        lasting = (each for each in orders if each.fate == "acknowledged" and not (each.brief or each.shared))
        return [job_id for order in lasting for job_id in order.ids]

    def check_id(self, client: str, order: Order, job_id: str) -> None:
        """Check that the id which an enqueue returned belongs to the caller's job."""
        if job_id not in order.ids:
            problem = (
                f"{client} is told that it has enqueued {job_id}, but the log has {format_record(order.ids)}"
            )
            oracle = "answers have a place [C1]" if order.ids else LOST
            raise Violation(oracle, problem, job=(job_id, *order.ids))

    def check_holds(self, where: str, store: JobStore, job_ids: Iterable[str]) -> None:
        """Check that a backup or a restored store has these jobs."""
        for job_id in job_ids:
            if job_id not in store.jobs and job_id not in self._model.foreign:
                raise Violation(LOST, f"{where} lacks {job_id}, whose enqueue was acknowledged", job=job_id)
