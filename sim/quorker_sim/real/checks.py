"""Judges a run of the real stack by the members' logs and by what their clients were told."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from quorker_core.jobs.commands.batch import decode_entry
from quorker_core.jobs.store import JobStore
from quorker_core.member.log_time import batch_in, level_in
from quorker_core.member.replica import Replica
from quorker_core.raft.messages import Entry
from quorker_sim.model.reference_model import ReferenceModel
from quorker_sim.model.state import LOST_MAX
from quorker_sim.oracles.checks import FIRST, Violation
from quorker_sim.oracles.store_invariants import check_store
from quorker_sim.real.devices import Site


class LogChecks:
    """Checks that all members commit the same log, and that the reference model agrees with it."""

    def __init__(self, site: Site) -> None:
        self.committed: dict[int, Entry] = {}
        self._site = site
        self._leaders: dict[int, int] = {}
        self._seen: dict[int, int] = {}  # the commit index of each member
        self._store = JobStore()
        self._chains: dict[int, bytes] = {}
        self._model = ReferenceModel(lambda what: site.sometimes.update([what]), LOST_MAX)

    def observe(self, replica: Replica) -> None:
        """Look at a member before it sends or writes, and so before it can discard entries."""
        try:
            self._check(replica)
        except Exception as error:  # noqa: BLE001  # reported as a violation
            self._site.fail(error)

    def _check(self, replica: Replica) -> None:
        node, raft, store = replica.node_id, replica.raft, replica.store
        if replica.is_leader and (other := self._leaders.setdefault(raft.term, node)) != node:
            raise Violation("election safety", f"n{other} and n{node} both lead term {raft.term}")
        if self._chains.setdefault(store.applied_index, store.chain) != store.chain:
            raise Violation(
                "replicas are equal [C5]", f"the store of n{node} differs at {store.applied_index}"
            )
        first = max(self._seen.get(node, FIRST) + 1, raft.log.first_index)
        self._seen[node] = raft.commit_index
        for entry in raft.log.entries(first, raft.commit_index + 1) if first <= raft.commit_index else ():
            if entry.index not in self.committed:
                self._on_committed(entry)
            elif entry != self.committed[entry.index]:
                raise Violation("state-machine safety", f"n{node} commits another entry at {entry.index}")

    def _on_committed(self, entry: Entry) -> None:
        self.committed[entry.index] = entry
        if level := level_in(entry):
            self._store.raise_level(entry.index, level)
            self._model.on_raise(entry.index, level)
            return
        batch = batch_in(entry)
        result = self._store.apply(entry.index, batch)
        if batch:
            self._model.on_entry(entry.index, decode_entry(batch), result, entry.term)


class Ledger:
    """Records what clients were told and what workers run. Its arguments identify each job."""

    def __init__(self) -> None:
        self.acknowledged: dict[bytes, str] = {}  # the ids of jobs
        self.refused: set[bytes] = set()
        self._started: set[int] = set()
        self._token_floor = 0

    def on_started(self, lane: str, job_id: str, token: int) -> None:
        if token <= self._token_floor:
            raise Violation(
                "tokens grow [C6]", f"{lane} gets {token} after a restore, and {self._token_floor} was used"
            )
        if token in self._started:
            raise Violation("started once", f"{lane} starts {job_id} by {token} again")
        self._started.add(token)

    def on_restored(self, acknowledged: Mapping[bytes, str]) -> None:
        """Expect only the jobs that were acknowledged before the backup, and only new tokens."""
        self.acknowledged = dict(acknowledged)
        self._token_floor = max(self._started, default=0)

    def check(self, where: str, store: JobStore, acknowledged: Mapping[bytes, str]) -> None:
        """Check that a store has the acknowledged jobs, no refused job, and no job twice."""
        for args, job_id in acknowledged.items():
            if job_id not in store.jobs or store.jobs[job_id].spec.args != args:
                raise Violation("acknowledged is not lost [J1]", f"{where} lacks {args.decode()} as {job_id}")
        for args, count in Counter(job.spec.args for job in store.jobs.values()).items():
            if args in self.refused:
                raise Violation("honest refusal [C3]", f"{where} has {args.decode()}, which was refused")
            if count > 1:
                raise Violation("applied once [C2]", f"{where} has {args.decode()} {count} times")
        try:
            check_store(store)
        except AssertionError as error:
            raise Violation("store invariant", f"{where}: {error}") from error
