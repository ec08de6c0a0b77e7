"""Lets a simulated client fetch one job, work on it and settle it, as its operation says.

`quorker_sim.stack_engine.fetches` does the same with the production code.
"""

from functools import partial
from math import ceil
from typing import TYPE_CHECKING

from quorker_core.errors import QuorkerError
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.queries.jobs import has_waiting
from quorker_core.packing import Decoded
from quorker_core.session import RENEW_SHARE
from quorker_core.session_terms import FETCH_RENEW_MS_MAX, LEASE_SHARE
from quorker_sim.client_requests.scripts import OFFERED, POLL_MS, settlement
from quorker_sim.client_requests.store import OUTCOME_MS
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.operations import PATIENCE_MS, FetchOp
from quorker_sim.cluster.stories.holders import fetch_of
from quorker_sim.oracles.overlapping_holders import Beliefs
from quorker_sim.world.units import MS

if TYPE_CHECKING:
    from quorker_sim.workloads.jobs_on_core.client import SimClient


class ScriptedFetch:
    """Performs one `fetch`, and is in `client.fetches` until it ends."""

    def __init__(self, client: SimClient, op: FetchOp, knobs: JobsKnobs, beliefs: Beliefs) -> None:
        self.has_deadline = False  # true while it works on a job that it renews
        self._client = client
        self._op = op
        self._beliefs = beliefs
        self._knobs = knobs
        self._is_over = False
        self._may_overlap = not op.renew or client.is_disturbed
        self._record = client.recorder.begin("FetchNext")
        self._wait_until_ms = client.now_ms + op.wait_for_ms
        self._job_id = ""
        self._token = 0
        self._renewals = 0

    def start(self) -> None:
        self._client.fetches.append(self)
        self._client.recorder.perform("", self._ask)  # All tries together are one call.

    def _ask(self) -> None:
        client = self._client
        if not self._op.wait_for_ms or has_waiting(client.oracles.current_store(), (OFFERED,)):
            client.submit(c.FetchNext((OFFERED,)), PATIENCE_MS, self._on_fetched)
        else:
            self._on_fetched(None, None)

    def _on_fetched(self, fetched: Decoded, error: QuorkerError | None) -> None:
        if fetched is None and self._client.now_ms < self._wait_until_ms:
            self._client.later(POLL_MS, self._ask)
            return
        self._record(fetched, error)
        if fetched is None:
            self._client.fetches.remove(self)
            return
        self._job_id, _, self._token = fetched
        (self._renew if self._op.renew else self._work)()

    def _work(self) -> None:
        self.has_deadline = self._op.renew
        self._beliefs.hold(fetch_of(self._job_id), self._token, self._client, may_overlap=self._may_overlap)
        work_ms = self._op.work_ms or self._knobs.work_ms
        self._client.recorder.on_work(self._token, work_ms * MS)
        self._client.later(work_ms, partial(self._end, self._op.then))

    def _renew(self) -> None:
        if not self._is_over:
            on_answer = partial(self._on_renewed, self._client.now_ms)
            self._client.submit(c.RenewFetched(self._token), OUTCOME_MS, on_answer)

    def _on_renewed(self, sent_ms: int, is_held: Decoded, _: QuorkerError | None) -> None:
        client = self._client
        lease_ms = self._knobs.invisibility_ms
        self._renewals += 1
        left_ms = sent_ms + int(lease_ms * LEASE_SHARE) - client.now_ms
        if not is_held or left_ms <= 0 or client.may_have_expired:
            self.give_up()
            return
        renew_at_ms = sent_ms + min(ceil(lease_ms * RENEW_SHARE), FETCH_RENEW_MS_MAX)
        client.later(max(0, renew_at_ms - client.now_ms), self._renew)
        client.later(left_ms, partial(self._on_deadline, self._renewals))
        if self._renewals == 1:
            self._work()

    def _on_deadline(self, renewals: int) -> None:
        if renewals == self._renewals:
            self.give_up()

    def give_up(self) -> None:
        """Stop the work and requeue the job, because its lease may be over."""
        if not self._is_over:
            self._client.recorder.on_given_up(self._token)
            self._end("requeue")

    def _end(self, then: str) -> None:
        if not self._is_over:
            self._is_over = True
            self.has_deadline = False
            self._beliefs.let_go(fetch_of(self._job_id), self._token)
            # A lost session is replaced only after its holders have stopped.
            self._client.later(0, partial(self._client.recorder.perform, then, partial(self._settle, then)))

    def _settle(self, then: str) -> None:
        if command := settlement(then, self._job_id, self._token):
            self._client.submit(
                command, PATIENCE_MS, lambda _value, _error: self._client.fetches.remove(self)
            )
        else:
            self._client.fetches.remove(self)
