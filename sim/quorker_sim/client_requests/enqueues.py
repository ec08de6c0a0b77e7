"""Makes the jobs that a client enqueues, and records for the oracles what it was told."""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Final

from quorker_core.errors import NotApplied, QuorkerError, Rejected
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.new_job import NewJob, RetryPolicy
from quorker_core.packing import Decoded
from quorker_core.session_terms import Resolve
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.operations import EnqueueOp, SendOp, patience_of
from quorker_sim.cluster.stories.facts import PADDING, name_in
from quorker_sim.oracles.applied_entries import JobOracles, Order

POISON: Final = "poison"  # a task that kills its worker, unless the worker runs inside a member
RETRIES: Final = (
    RetryPolicy(attempts=2, delays_ms=(20, 40)),
    RetryPolicy(attempts=2, base_ms=20, cap_ms=30, jitter=True),
)
PLAIN: Final = b"plain "  # the prefix of the arguments of jobs without options


def is_cut_short(grant: c.JobGrant, knobs: JobsKnobs, oracles: JobOracles) -> bool:
    """Return whether a job that starts in the recovery, and so ends at once, should take longer."""
    order = oracles.orders.get(name_in(grant.args))
    return knobs.reliable and knobs.work_ms > 1 and not (order and order.is_probe)


class EnqueuingClient(ABC):
    """Enqueues jobs in the same way for simulated clients and for those of the stack engine."""

    id: int
    incarnation: int
    oracles: JobOracles
    known_jobs: list[str]
    _knobs: JobsKnobs
    _ordered = 0

    @abstractmethod
    def submit(self, command: c.Command, patience_ms: int, resolve: Resolve | None = None) -> None:
        """Send a command, and pass its value or error to `resolve`."""

    def enqueue(self, op: EnqueueOp | SendOp) -> Order:
        job, order = self.new_job(op)

        def on_answer(value: Decoded, error: QuorkerError | None) -> None:
            self.on_enqueued((order,), value[0] if kind is c.EnqueueUnique and value else value, error)

        of_level_5 = c.EnqueueFollowUps if self._ordered % 4 == 3 else c.EnqueueUnique
        kind = of_level_5 if isinstance(op, EnqueueOp) and op.asks_existed else c.EnqueueJobs
        self.submit(kind((job,)), patience_of(op), on_answer)
        return order

    def new_job(self, op: EnqueueOp | SendOp) -> tuple[NewJob, Order]:
        """Return a new job, and the `Order` that tracks the outcome of enqueueing it. The oracles
        identify the job by its arguments."""
        self._ordered += 1
        payload = b"job %d.%d.%d" % (self.id, self.incarnation, self._ordered)
        if isinstance(op, SendOp):
            order = self.oracles.orders[PLAIN + payload] = Order()
            return NewJob("task", PLAIN + payload, op.queue), order
        order = self.oracles.orders[payload] = Order(shared=op.unique)
        job = NewJob(
            POISON if op.poison else "task",
            payload + op.padding * PADDING,
            op.queue,
            priority=op.priority,
            timeout_ms=self._knobs.work_ms * op.timeout,
            retry=RETRIES[op.jitter],
            delay_ms=op.delay_ms,
            unique_key=f"key {op.key}" if op.unique else "",
        )
        return job, order

    def on_enqueued(self, orders: Sequence[Order], value: Decoded, error: QuorkerError | None) -> None:
        if error is None:
            self.known_jobs.extend(value)
            fate = "acknowledged"
        else:
            fate = "refused" if isinstance(error, NotApplied | Rejected) else "unknown"
        for order in orders:
            order.fate = fate
