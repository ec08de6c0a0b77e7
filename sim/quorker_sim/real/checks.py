"""Judges a run of the real stack by the members' logs and by what their clients were told."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from quorker_core.jobs.commands.new_job import JobGrant
from quorker_core.jobs.store import JobStore
from quorker_core.jobs.tables.lifecycle import SUCCEEDED
from quorker_core.member.log_time import batch_in, level_in
from quorker_core.member.replica import Replica
from quorker_core.raft.effects import Persist
from quorker_core.raft.messages import Entry
from quorker_sim.oracles.beliefs import Beliefs, Believer
from quorker_sim.oracles.checks import FIRST, Oracles, Violation
from quorker_sim.oracles.job_checks import JobOracles, Order
from quorker_sim.oracles.lease_gaps import fastest_ppm
from quorker_sim.oracles.store_invariants import check_store
from quorker_sim.real.devices import Site
from quorker_sim.stories.story import Kind
from quorker_sim.stories.words import entry_words

LOST: Final = "acknowledged is not lost [J1]"


class Checks:
    """Checks that all members commit the same log, and passes that log to the oracles of jobs.

    The reference model cannot begin at a backup, so the log of a restored cluster is not judged.
    """

    def __init__(self, site: Site) -> None:
        self.raft = Oracles({})
        self.raft.note = site.note
        self.jobs = JobOracles(self.raft, fastest_ppm(site.case))
        self.jobs.judges_time = False  # it learns of an entry at its commit, not at its creation
        self.beliefs = Beliefs(site)
        self.jobs.on_revoked = self.beliefs.revoke
        if site.trace.story is not None:
            self.jobs.on_event = site.trace.story.decide
        self.created_at: dict[str, int] = {}  # the log index of each job
        self.returned: set[str] = set()  # the jobs whose task has returned
        self.is_restored = False
        assert self.jobs.model is not None
        self._model = self.jobs.model.state
        self._site = site
        self._seen: dict[int, int] = {}  # the commit index of each member
        self._store = JobStore()
        self._chains: dict[int, bytes] = {}
        self._token_max = 0  # before a restore

    def observe(self, replica: Replica) -> None:
        """Look at a member before it sends or writes, and so before it can discard entries."""
        try:
            self._check(replica)
        except Exception as error:  # noqa: BLE001  # reported as a violation
            self._site.fail(error)

    def _check(self, replica: Replica) -> None:
        node, raft, store = replica.node_id, replica.raft, replica.store
        if replica.is_leader and (other := self.raft.leaders.setdefault(raft.term, node)) != node:
            raise Violation("election safety", f"n{other} and n{node} both lead term {raft.term}")
        if self._chains.setdefault(store.applied_index, store.chain) != store.chain:
            raise Violation(
                "replicas are equal [C5]", f"the store of n{node} differs at {store.applied_index}"
            )
        first = max(self._seen.get(node, FIRST) + 1, raft.log.first_index)
        self._seen[node] = raft.commit_index
        for entry in raft.log.entries(first, raft.commit_index + 1) if first <= raft.commit_index else ():
            if entry.index == self.raft.commit_index + 1:
                self._on_committed(node, entry)
            elif entry != self.raft.committed[entry.index - FIRST - 1]:
                raise Violation("state-machine safety", f"n{node} commits another entry at {entry.index}")

    def _on_committed(self, node: int, entry: Entry) -> None:
        self.raft.committed.append(entry)
        if self._site.trace.story is not None:
            self._site.tell(f"n{node}", Kind.NOTE, f"commits {entry_words(entry) or entry.index}")
        if level := level_in(entry):
            self._store.raise_level(entry.index, level)
        elif batch := batch_in(entry):
            self.jobs.on_made(Persist(0, entries=(entry,)), self._site.now_ns())
            self.jobs.on_applied(node, entry.index, self._store.apply(entry.index, batch))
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
            raise Violation("reports are true", f"{job_id} has succeeded, but its task never returned")

    def on_started(self, holder: Believer, grant: JobGrant) -> None:
        if not self.is_restored:
            self._token_max = max(self._token_max, grant.token)
        elif grant.token <= self._token_max:
            raise Violation(
                "tokens grow [C6]",
                f"c{holder.id} gets {grant.token} after a restore, and {self._token_max} was used",
            )
        self.beliefs.hold(grant.job_id, grant.token, holder)

    def lasting_jobs(self) -> list[str]:
        """Return the ids of the acknowledged jobs that no time to live removes during a run."""
        orders = self.jobs.orders.values()
        lasting = (each for each in orders if each.fate == "acknowledged" and not (each.brief or each.shared))
        return [job_id for order in lasting for job_id in order.ids]

    def check_id(self, client: str, order: Order, job_id: str) -> None:
        """Check that the id which an enqueue returned belongs to the caller's job."""
        if job_id not in order.ids:
            raise Violation(LOST, f"{client} is told {job_id} for the job that the log has as {order.ids}")

    def check_holds(self, where: str, store: JobStore, job_ids: Iterable[str]) -> None:
        """Check that a backup or a restored store has these jobs."""
        for job_id in job_ids:
            if job_id not in store.jobs and job_id not in self._model.foreign:
                raise Violation(LOST, f"{where} lacks {job_id}")

    def check_invariants(self, where: str, store: JobStore) -> None:
        try:
            check_store(store)
        except AssertionError as error:
            raise Violation("store invariant", f"{where}: {error}") from error
