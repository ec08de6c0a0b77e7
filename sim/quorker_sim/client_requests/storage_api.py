"""Sends storage API calls: jobs with their own lifecycle, fetched jobs and owned locks.

The client works as a Hangfire worker does, in many commands with crashes between them. It also
sends random calls.
"""

from collections.abc import Callable, Sequence
from typing import Final

from quorker_core.errors import QuorkerError
from quorker_core.jobs.commands import catalogue as c
from quorker_core.packing import Decoded
from quorker_sim.cases.case import Case
from quorker_sim.client_requests.scripts import CREATE, enqueueing
from quorker_sim.client_requests.store import OUTCOME_MS, K, Requester, Requests, Ways
from quorker_sim.cluster.cases.operations import DrawnOp, patience_of
from quorker_sim.cluster.cases.subjects import WithClients
from quorker_sim.world.randomness import Stream

KEPT: Final = 4  # how many recent tokens and ids a client remembers
OWN_IDS: Final = ("own-0", "own-1", "own-2")
QUEUES: Final = ("contract", "contract", "default", "other")
OF_A_WORKER: Final = (("contract",), ("contract", "default"), ("other", "contract"))
STATES: Final = (
    "Enqueued", "Scheduled", "Processing", "Succeeded", "Failed", "Deleted", "Awaiting", "Odd", "Odder",
)  # fmt: skip
RESOURCES: Final = ("owned", "leased 0", "leased 1")
OWNERS: Final = ("one", "two")


class StorageApiRequests(Requests):
    """Sends storage API calls, and remembers its newest lease tokens, lock tokens and job ids."""

    def __init__(self, client: Requester, case: Case[WithClients]) -> None:
        super().__init__(client, case)
        self._tokens: list[int] = []
        self._lock_tokens: list[int] = []
        self._made: list[str] = []

    def ways(self) -> Ways:
        return {
            K.READ_JOB: self.read_job, K.OFFER: self.offer, K.FETCH: self.fetch, K.MIX_UP: self.mix_up,
            K.OWNED_LOCK: self.owned_lock, K.CONTRACT: self.contract,
        }  # fmt: skip

    def forget(self) -> None:
        for known in (self._tokens, self._lock_tokens, self._made):
            known.clear()

    def _do(self, op: c.StorageCall, then: Callable[[Decoded], object]) -> None:
        """Send a call, and pass its value to `then`."""

        def on_answer(value: Decoded, error: QuorkerError | None) -> None:
            if error is None:
                self._learn((op,), (value,))
                then(value)

        self.submit(op, on_answer)

    def read_job(self, op: DrawnOp) -> None:
        """Read the data and parameters of a job."""
        self.client.store_requests.query("job", self._some_job(op.draw >> 1), linearizable=bool(op.draw & 1))

    # ------------------------------------------------------------------ as Hangfire does

    def offer(self, op: DrawnOp) -> None:
        """Create a job with an expiry time, and then remove the expiry and enqueue the job in one
        transaction."""
        if self.case.subject.jobs.reliable:
            self._offer_reliably(op)
            return
        draw = self.draw(op, "asks by contract", "offer")
        queue = draw.choice(QUEUES)
        expire_ms = draw.between(200, 3_000)
        create = c.CreateJob("", "task", b"contract", queue, (("culture", "de"),), expire_ms)
        self._do(create, lambda job_id: self.submit(enqueueing(job_id, queue)))

    def _offer_reliably(self, op: DrawnOp) -> None:
        """Offer a job to scripted fetches. Random calls do not learn its id."""

        def enqueue(job_id: Decoded, error: QuorkerError | None) -> None:
            if error is None:
                self.submit(enqueueing(job_id), None, OUTCOME_MS)

        self.submit(CREATE, enqueue, patience_of(op))

    def fetch(self, op: DrawnOp) -> None:
        """Fetch the next job and work on it for a while."""
        draw = self.draw(op, "asks by contract", "fetch")

        def work(fetched: tuple[str, str, int] | None) -> None:
            if fetched is None:
                return
            job_id, _, token = fetched
            if not self.client.takes_jobs:
                self.submit(c.RequeueFetched(token))
                return
            if draw.chance(600_000):
                self.submit(c.SetJobState(job_id, "Processing", "", (("server", f"c{self.client.id}"),)))
            self.client.later(draw.between(1, 400), lambda: self._go_on(draw, job_id, token))

        self._do(c.FetchNext(draw.choice(OF_A_WORKER)), work)

    def _go_on(self, draw: Stream, job_id: str, token: int) -> None:
        """Complete, renew, requeue or forget a fetched job, at random."""
        way = draw.below(10)
        if way < 5:
            done = (
                c.SetJobState(job_id, "Succeeded", "", (("latency", "1"),)),
                c.ExpireJob(job_id, draw.choice((None, draw.between(0, 400)))),
                c.AckFetched(token),
            )
            self.submit(c.Transaction((c.LeaseHeld(token),), done))
        elif way < 7:
            self.submit(c.RenewFetched(token))
            self.client.later(draw.between(1, 400), lambda: self._go_on(draw, job_id, token))
        elif way < 9:
            self.submit(c.RequeueFetched(token))

    def mix_up(self, op: DrawnOp) -> None:
        """Report jobs with the wrong kind of command: a job that was granted to a worker as if the
        storage API had fetched it, and the reverse."""
        draw = self.draw(op, "asks by contract", "mix up")

        def report(fetched: tuple[str, str, int] | None) -> None:
            if fetched is not None:
                job_id, _, token = fetched
                self.client.note("token reported by another kind of call")
                reports = (
                    c.CompleteJob(job_id, token, b"done"),
                    c.FailJob(job_id, token, "Error", "it happens", ""),
                    c.ReleaseJob(job_id, token),
                    c.WriteJournal(job_id, token, None, ("x",), 0),
                )
                self.submit(draw.choice(reports))
                self.submit(c.RequeueFetched(token))

        for grant in self.client.in_hand[:1]:
            self.client.note("token reported by another kind of call")
            self.submit(draw.choice((c.AckFetched, c.RequeueFetched, c.RenewFetched))(grant.token))
        self._do(c.FetchNext(draw.choice(OF_A_WORKER)), report)

    def owned_lock(self, op: DrawnOp) -> None:
        """Acquire or renew a lock, and usually release it before it expires."""
        draw = self.draw(op, "asks by contract", "owned lock")
        resource = draw.choice(RESOURCES)
        owner = draw.choice(OWNERS)

        def release(token: int) -> None:
            if token and draw.chance(700_000):
                self.client.later(draw.between(1, 200), lambda: self.submit(c.Unlock(resource, owner)))

        self._do(c.TryLock(resource, owner, draw.between(0, 400)), release)

    # ------------------------------------------------------------------ random calls

    def contract(self, op: DrawnOp) -> None:
        """Send a few random calls in one transaction, sometimes with a precondition."""
        draw = self.draw(op, "asks by contract", "contract")
        ops = tuple(self._operation(draw) for _ in range(draw.between(1, 4)))
        conditions = (self._condition(draw),) if draw.chance(300_000) else ()
        if draw.chance(300_000):
            self._do(ops[0], lambda _: None)
            return

        def on_answer(values: Decoded, error: QuorkerError | None) -> None:
            if error is None:
                self._learn(ops, values)

        self.submit(c.Transaction(conditions, ops), on_answer)

    def _operation(self, draw: Stream) -> c.StorageCall:
        job_id = self._job(draw)
        token = draw.choice((1, *self._tokens))
        queue = draw.choice(QUEUES)
        state = draw.choice(STATES)
        short_ms = draw.between(0, 400)
        value = draw.choice(("a", "b", None))
        resource = draw.choice(RESOURCES)
        owner = draw.choice(OWNERS)
        options: tuple[c.StorageCall, ...] = (
            c.CreateJob(
                draw.choice((*OWN_IDS, "")), "task", b"contract", queue, (("p", value),), short_ms * 8
            ),
            c.CreateJob(draw.choice(OWN_IDS), "task", b"again", queue, (), short_ms * 8),
            c.SetJobParameter(job_id, draw.choice(("p", "q")), value),
            c.SetJobState(job_id, state, "", (("k", value), ("K", "last"))),
            c.SetJobState(job_id, "Enqueued", "", ()),
            c.AddJobState(job_id, state, "on the way", ()),
            c.ExpireJob(job_id, short_ms * 2),
            c.PersistJob(job_id),
            c.AddToQueue(queue, job_id),
            c.AddToQueue(queue, job_id),
            c.FetchNext(draw.choice(OF_A_WORKER)),
            c.AckFetched(token),
            c.RequeueFetched(token),
            c.RenewFetched(token),
            c.TryLock(resource, owner, short_ms),
            c.Unlock(resource, owner),
            c.AddToSet("one", job_id, float(draw.below(3))),
        )
        return draw.choice(options)

    def _condition(self, draw: Stream) -> c.Precondition:
        job_id = self._job(draw)
        options: tuple[c.Precondition, ...] = (
            c.JobInState(job_id, ("", "Enqueued", "Odd")),
            c.JobMissing(job_id),
            c.LockHeld(draw.choice(RESOURCES), draw.choice((1, *self._lock_tokens))),
            c.LeaseHeld(draw.choice((1, *self._tokens))),
            c.SetHolds("one", job_id, draw.chance(500_000)),
        )
        return draw.choice(options)

    def _job(self, draw: Stream) -> str:
        """Return a job id, usually of a job that storage API calls created."""
        meddles = draw.chance(150_000)
        number = draw.below(1 << 16)
        return (self.known_job(number) if meddles else None) or self._some_job(number)

    def _some_job(self, number: int) -> str:
        """Return the id of a job that this client may have created."""
        known = (*OWN_IDS, *self._made)
        return known[number % len(known)]

    def _learn(self, ops: Sequence[c.Command], values: Sequence[Decoded]) -> None:
        """Keep ids and tokens from answers."""
        for op, value in zip(ops, values, strict=True):
            if isinstance(op, c.CreateJob) and not op.job_id:
                self._made = [*self._made, value][-KEPT:]
            elif isinstance(op, c.FetchNext) and value is not None:
                self._tokens = [*self._tokens, value[2]][-KEPT:]
            elif isinstance(op, c.TryLock) and value:
                self._lock_tokens = [*self._lock_tokens, value][-KEPT:]
