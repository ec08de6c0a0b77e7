"""Sends requests about jobs: chains, batches, limits, recurring jobs and malformed commands."""

from collections.abc import Callable, Sequence
from dataclasses import make_dataclass
from functools import partial
from typing import Annotated, Any, Final

from quorker_core.errors import QuorkerError
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.bounds import MISFIRE, ON, UNTIL_START
from quorker_core.jobs.commands.catalogue import Command
from quorker_core.packing import Decoded
from quorker_sim.cases.case import Case
from quorker_sim.cases.faults import FaultKind
from quorker_sim.client_requests.store import K, Made, Requester, Requests, Ways
from quorker_sim.cluster.cases.operations import DrawnOp, JobOp, RecurOp, SendOp
from quorker_sim.cluster.cases.subjects import WithClients
from quorker_sim.cluster.stories.facts import EDITED
from quorker_sim.oracles.model.malformed_commands import DURATION_MAX, EXTREME, MALFORMED
from quorker_sim.world.randomness import Stream

OF_CHAINS: Final[tuple[ON, ...]] = ("success", "any", "any", "deleted")
OF_BATCHES: Final[tuple[ON, ...]] = ("success", "success", "any", "failure")
BRIEF_MS: Final = 150
KEPT: Final = 4  # how many recent batches a client remembers
MANY_QUEUES: Final = 300
# A job whose options are decoded from a number below this gets a short request timeout.
SMALL: Final = 1 << 12
ONCE: Final = c.RetryPolicy(attempts=0)
LIMITS: Final = ("mutex", "pool", "rate", "both", "mixed", "")
"""All clients share these limit keys."""
ONE_AT_A_TIME: Final = c.StartOptions("mutex", 1)
RETRIES: Final = c.RetryPolicy(attempts=2, delays_ms=(20, 40))
CAUGHT_UP_MAX: Final = 100  # the most missed slots that a schedule with `misfire="all"` may have to fire
JUMPS: Final = (
    FaultKind.WALL_JUMP, FaultKind.WALL_STEP, FaultKind.WALL_STROBE, FaultKind.CLIENT_WALL_JUMP,
    FaultKind.CLOCK_WRONG_FOR_GOOD,
)  # fmt: skip


class JobRequests(Requests):
    """Creates and changes jobs. `_batches` has the ids of this client's newest batches."""

    def __init__(self, client: Requester, case: Case[WithClients]) -> None:
        super().__init__(client, case)
        self._batches: list[str] = []
        self._least_ms = spread_ms(case) // CAUGHT_UP_MAX
        self._strange = 0  # how many malformed commands were sent so far

    def ways(self) -> Ways:
        return {
            K.SEND: self.send, K.SPREAD: self.spread, K.DELETE: self.delete, K.REQUEUE: self.requeue,
            K.EDIT: self.edit, K.ADMINISTER: self.administer, K.RESCHEDULE: self.reschedule,
            K.CHAIN: self.chain, K.BRIEF: self.brief, K.BATCH: self.batch, K.MEDLEY: self.medley,
            K.JOIN: self.join, K.CALL_OFF: self.call_off, K.LIMITED: self.limited, K.RECUR: self.recur,
            K.STRANGE: self.strange,
        }  # fmt: skip

    def forget(self) -> None:
        self._batches.clear()

    def send(self, op: SendOp) -> None:
        for _ in range(op.count):
            self.enqueue(self.client.new_job(op))

    def spread(self, op: DrawnOp) -> None:
        """Enqueue into more than 256 queues, and fetch from some of the last ones."""
        queues = [f"tenant-{number}" for number in range(MANY_QUEUES)]
        made = [self.client.new_job(SendOp(op.at_ns, op.node, queue=queue)) for queue in queues]
        self.enqueue(*made)
        self.client.store_requests.pull_from(tuple(self.draw(op, "asks, spread").sample(queues[-60:], 20)), 3)

    def delete(self, op: JobOp) -> None:
        if job_id := self.known_job(op.job):
            self.submit(c.DeleteJob(job_id), None, 400)

    def requeue(self, op: JobOp) -> None:
        if job_id := self.known_job(op.job):
            self.submit(c.RequeueJob(job_id), None, 400)

    def edit(self, op: JobOp) -> None:
        """Replace the arguments of a job that this client knows.

        The oracles recognize a job by the name at the start of its arguments, so that name stays. A
        unique job that several enqueues returned has several names, and is not edited.
        """
        job_id = self.known_job(op.job)
        names = [name for name, order in self.client.oracles.orders.items() if job_id in order.ids]
        if job_id and len(names) == 1:
            self.submit(c.EditJob(job_id, names[0] + EDITED + b"%d" % op.job))

    def administer(self, op: DrawnOp) -> None:
        """Send one of the command sequences of an operator, with short pauses in between."""
        draw = self.draw(op, "administer")
        job_id = self.known_job(-1 - op.draw % 6) or "unknown"
        newest = self.client.known_jobs[-3:]
        sequences: tuple[tuple[Command, ...], ...] = (
            (c.DeleteJob(job_id), c.AppendAudit(f"Delete job {job_id}")),
            (c.DeleteJob(job_id), c.RestoreJob(job_id)),
            (c.DeleteJobs((job_id, *newest)), *map(c.RestoreJob, newest)),
            (c.RestoreJob(job_id),),
        )
        pause_ms = draw.choice((1, 30, 200))
        for position, command in enumerate(draw.choice(sequences)):
            self.client.later(position * pause_ms, partial(self.submit, command))

    def reschedule(self, op: DrawnOp) -> None:
        if job_id := self.known_job(op.draw):
            states = ("Scheduled", "Failed", "Enqueued") if op.draw & 1024 else ()
            self.submit(c.RescheduleJob(job_id, delay_ms=op.draw & 127, expected_states=states))

    def chain(self, op: DrawnOp) -> None:
        """Enqueue three jobs in one command. The second waits for the first or for an older job,
        and the third waits for the first or the second."""
        draw = self.draw(op, "asks")
        first, *rest = (self.job(draw.below(1 << 16) | 1) for _ in range(3))
        older = [*self.client.known_jobs[-4:], "#0"]
        made = [first]
        for position, (job, order) in enumerate(rest):
            parent = draw.choice(older) if not position else f"#{draw.below(2)}"
            made.append((job._replace(parent_id=parent, on=draw.choice(OF_CHAINS)), order))
        self.enqueue(*made)

    def brief(self, op: DrawnOp) -> None:
        """Enqueue a job that is evicted soon after its end, perhaps scheduled by the client's wall
        clock."""
        number = op.draw
        job, order = self.job(number | 1)
        unique = f"brief {number >> 5 & 1}" if number & 16 else ""
        unique_ms = number & 255
        if unique and number >> 11 & 3 == 3:
            unique = "next"
            unique_ms = UNTIL_START
        order.brief = True
        order.shared = bool(unique)
        at_wt = self.client.wall_ms() + (number & 127) if number & 1024 else None
        self.client.oracles.on_requested(at_wt or 0)
        job = job._replace(
            retention_ms=c.RetentionByEnd(BRIEF_MS, 0, BRIEF_MS) if number & 512 else BRIEF_MS,
            at_wt=at_wt,
            unique_key=unique,
            unique_ms=unique_ms,
        )
        self.enqueue((job, order))

    # ------------------------------------------------------------------ batches

    def batch(self, op: DrawnOp) -> None:
        """Enqueue a batch of up to four jobs and three callbacks. Some of the jobs wait for another
        job of the batch, or for another batch."""
        draw = self.draw(op, "asks in batches", "make")
        members = [self._member(draw, position) for position in range(draw.below(5))]
        callbacks = [self.job(draw.below(SMALL) | 1) for _ in range(draw.between(0, 3))]
        self._enqueue_batch(draw, members, callbacks)

    def medley(self, op: DrawnOp) -> None:
        """Enqueue a batch whose jobs share a limit key. Each callback draws a limit key
        separately."""
        draw = self.draw(op, "asks in batches", "medley")

        def limited(made: Made, among: Sequence[str]) -> Made:
            return made[0]._replace(start=self._rules(draw, among)), made[1]

        shared = (draw.choice(LIMITS),)
        members = [limited(self._member(draw, position), shared) for position in range(draw.between(2, 4))]
        callbacks = [limited(self.job(draw.below(SMALL) | 1), LIMITS) for _ in range(draw.between(1, 2))]
        self._enqueue_batch(draw, members, callbacks)

    def join(self, op: DrawnOp) -> None:
        """Add a job to one of this client's recent batches."""
        if self._batches:
            draw = self.draw(op, "asks in batches", "join")
            job, order = self._member(draw, 0)
            self.enqueue((job._replace(batch_id=draw.choice(self._batches)), order))

    def call_off(self, op: JobOp) -> None:
        if self._batches:
            self._cancel(self._batches[op.job % len(self._batches)], 0)

    def _cancel(self, batch_id: str, after: int) -> None:
        def on_answer(value: Decoded, error: QuorkerError | None) -> None:
            if error is None and value[1] is not None:
                self._cancel(batch_id, value[1])

        self.submit(c.CancelBatch(batch_id, after), on_answer)

    def _enqueue_batch(self, draw: Stream, members: list[Made], callbacks: list[Made]) -> None:
        waiting = tuple([job._replace(on=draw.choice(OF_BATCHES)) for job, _ in callbacks])
        orders = [order for _, order in (*members, *callbacks)]
        for order in orders:
            order.batch = orders
        retention_ms = BRIEF_MS if draw.chance(200_000) else 0
        jobs = tuple([job for job, _ in members])

        def on_answer(value: Decoded, error: QuorkerError | None) -> None:
            if error is None:
                batch_id, ids, callback_ids = value
                self._batches = [*self._batches, batch_id][-KEPT:]
                value = (*ids, *callback_ids)
            self.client.on_enqueued(orders, value, error)

        self.submit(c.EnqueueBatch(f"batch of c{self.client.id}", jobs, waiting, retention_ms), on_answer)

    def _member(self, draw: Stream, position: int) -> Made:
        job, order = self.job(draw.below(SMALL) | 1)
        if draw.chance(300_000):
            job = job._replace(retry=ONCE)
        if draw.chance(50_000):
            order.shared = True  # Another job with this key may be returned instead.
            job = job._replace(unique_key=f"batch {draw.below(2)}")
        if draw.chance(200_000):
            order.brief = True
            job = job._replace(retention_ms=BRIEF_MS)
        if draw.chance(200_000):
            job = job._replace(parent_id=self._before(draw, position), on=draw.choice(OF_BATCHES))
        return job, order

    def _before(self, draw: Stream, position: int) -> str:
        """Return a parent for a job in a batch: an earlier job of the batch, an older batch, or
        ""."""
        options = [f"#{draw.below(position)}"] if position else [""]
        return draw.choice([*options, *[f"batch#{batch_id}" for batch_id in self._batches]])

    # ------------------------------------------------------------------ limits

    def limited(self, op: DrawnOp) -> None:
        """Enqueue one to three limited jobs in one command."""
        draw = self.draw(op, "asks, limited")
        self.enqueue(*[self._limited(draw) for _ in range(draw.between(1, 3))])

    def _limited(self, draw: Stream) -> Made:
        job, order = self.job(draw.below(1 << 16) | 1)
        options = self._rules(draw, LIMITS)
        if self.client.known_jobs and draw.chance(150_000):
            job = job._replace(parent_id=draw.choice(self.client.known_jobs[-4:]), on="any")
        return job._replace(start=options), order

    def _rules(self, draw: Stream, among: Sequence[str]) -> c.StartOptions:
        """Return start options with the limits of one of the limit keys in `among`, and perhaps an
        expiry."""
        key = draw.choice(among)
        within_ms = 0
        by_wt = 0
        if not key or draw.chance(250_000):
            within_ms = draw.between(1, 800)
            by_wt = max(0, self.client.wall_ms() + draw.between(-50, 800)) if draw.chance(300_000) else 0
        return self._rules_of(draw, key)._replace(within_ms=within_ms, by_wt=by_wt)

    def _rules_of(self, draw: Stream, key: str) -> c.StartOptions:
        """Return the limits that the run's seed gives to this key. For the key "mixed", each job
        draws its own limits."""
        if key != "mixed":
            draw = Stream(self.case.seed, "rules of a key", key)
        limit = draw.between(2, 3)
        rate = draw.between(1, 5)
        rate_ms = draw.between(20, 150)
        burst = draw.between(1, 3)
        rated = c.StartOptions(key, 0, rate, rate_ms, burst)
        options = {
            "mutex": c.StartOptions(key, 1),
            "pool": c.StartOptions(key, limit),
            "rate": rated,
            "both": rated._replace(limit=limit),
            "": c.StartOptions(),
        }
        return options[key] if key in options else draw.choice((c.StartOptions(key, limit - 1), rated))

    # ------------------------------------------------------------------ recurring jobs

    def recur(self, op: RecurOp) -> None:
        """Declare or change one of the two recurring jobs that all clients share."""
        match op.act:
            case "pause" | "resume":
                self.submit(c.PauseRecurring(op.name, op.act == "pause", "maintenance", "somebody"))
            case "trigger":
                self.submit(c.TriggerRecurring(op.name))
            case "remove":
                self.submit(c.RemoveRecurring(op.name))
            case _:
                self.submit(self._declaration(op))

    def _declaration(self, op: RecurOp) -> Command:
        least_ms = self._least_ms if op.misfire == "all" else 0
        unique_key = "recurring" if op.unique else ""
        start = ONE_AT_A_TIME if op.limited and not unique_key else None
        job = c.NewJob(op.name, queue=op.queue, retry=RETRIES, unique_key=unique_key, start=start)
        by_cron = op.act == "cron" and least_ms <= 1_000
        cron, interval_ms = (op.cron, 0) if by_cron else ("", max(op.interval_ms, least_ms))
        declare: Callable[..., Command] = c.SetRecurring
        misfire: MISFIRE = op.misfire  # type: ignore[assignment]  # the case only allows valid words
        if op.start_ms or op.end_ms:
            start_wt, end_wt = (ms and self.client.wall_ms() + ms for ms in (op.start_ms, op.end_ms))
            declare = partial(c.SetDatedRecurring, start_wt=start_wt, end_wt=end_wt)
        return declare(op.name, job, cron, every_ms=interval_ms, misfire=misfire, grace_ms=op.grace_ms)

    # ------------------------------------------------------------------ odd commands

    def strange(self, op: DrawnOp) -> None:
        """Send the next malformed or extreme command, or a job with the longest possible
        timeout."""
        position = (op.draw + self._strange) % (len(STRANGE) + 1)
        self._strange += 1
        if position < len(STRANGE):
            self.submit(STRANGE[position])
            return
        job, order = self.job(1)
        job = job._replace(priority=100, delay_ms=0, timeout_ms=DURATION_MAX, retention_ms=DURATION_MAX)
        self.enqueue((job, order))


def spread_ms(case: Case[WithClients]) -> int:
    """Return the largest difference between two wall clocks of a case."""
    offsets = [0, *(clock.wall_offset_ms for clock in case.clocks)]
    jumps = sum(abs(fault.amount) for fault in case.plan if fault.kind in JUMPS)
    return max(offsets) - min(offsets) + jumps


def unchecked(value: object) -> object:
    return value


def record_of(wire: Sequence[Decoded]) -> Command:
    """Return a command with this wire form, even if no such command exists."""
    number, *values = wire
    fields = [(f"value_{position}", Annotated[Any, unchecked]) for position in range(len(values))]
    kind: Any = make_dataclass("Strange", fields, namespace={"OP": number})
    made: Command = kind(*map(_frozen, values))
    return made


def _frozen(value: Decoded) -> object:
    return tuple(map(_frozen, value)) if type(value) is list else value  # pyright: ignore[reportUnknownArgumentType]  # the element type is unknown


STRANGE: Final[tuple[Command, ...]] = (*map(record_of, MALFORMED), *EXTREME)
