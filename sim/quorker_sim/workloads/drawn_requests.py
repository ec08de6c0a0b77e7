"""Sends jobs and commands from the generators of the store's fuzzer, so that any feature can meet
any other while members fail.

The generators look at the oracles' store, as no real client can. They send only commands that a
real client could have sent by chance.
"""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from quorker_core.errors import QuorkerError
from quorker_core.jobs.commands import catalogue as c
from quorker_core.packing import Decoded
from quorker_sim.cases.case import Case
from quorker_sim.client_requests.enqueues import POISON
from quorker_sim.client_requests.store import OUTCOME_MS, K, Requester, Requests, Ways
from quorker_sim.cluster.cases.operations import QUEUES, DrawnOp, EnqueueOp, SendOp
from quorker_sim.cluster.cases.subjects import WithClients
from quorker_sim.cluster.stories.facts import EDITED, name_in
from quorker_sim.oracles.general.calls import enqueued_by
from quorker_sim.scenario_files.case_codec import TypeHint
from quorker_sim.workloads.store_alone.commands import DrawnCommands
from quorker_sim.workloads.store_alone.declarations import fields_of
from quorker_sim.workloads.store_alone.values import DURABLE
from quorker_sim.world.randomness import Stream, key

WAIT_MS_MAX: Final = 1_000  # Longer waits could add up to more than the recovery of a run.
RETRY_MS: Final = 20
TIMEOUT_MS_MIN: Final = 100  # With less time, a worker could never finish a durable job.
NOT_DRAWN: Final[dict[str, tuple[type[c.Command], ...]]] = {
    "Members send them.": (
        c.AdvanceRecurring, c.ClaimDigest, c.ExpireRecords, c.ExpireSessions, c.Maintain, c.RecallJobs,
        c.ReleaseDue, c.SetLimits, c.SuspendSessions,
    ),
    "The session sends them.": (c.OpenSession, c.CloseSession, c.KeepAlive, c.ReplaceSessions),
    "A worker sends them, and must know which jobs it holds.": (
        c.Subscribe, c.FetchJobs, c.PrefetchJobs, c.CompleteJob, c.CompleteJobs, c.FailJob, c.ReleaseJob,
        c.WriteJournal, c.WriteStep, c.EndRun,
    ),
    "The lock operations send them, and must know which locks they hold.": (c.AcquireLock, c.ReleaseLock),
    "`recur` sends them, with intervals that suit the clocks of the case.": (
        c.SetRecurring, c.SetDatedRecurring,
    ),
}  # fmt: skip
"""Lists the commands that the operation `command` never sends, grouped by the reason. It chooses
among all other commands."""
DRAWN: Final = tuple(
    kind for _, kind in sorted(c.COMMANDS.items()) if not any(kind in group for group in NOT_DRAWN.values())
)


class ClientCommands(DrawnCommands):
    """Draws the commands of one client. A cluster needs more of them than a store alone: the
    oracles know each job by its arguments, and all jobs must end soon after the faults.

    Each job gets the options in `always`.
    """

    def __init__(self, client: Requester, case: Case[WithClients]) -> None:
        super().__init__(client.oracles.store, case.seed, has_model=client.oracles.model is not None)
        self.always: Sequence[str] = ()
        self._client = client
        knobs = case.subject.jobs
        # A cluster runs fewer seeds than a store alone, so each seed turns more options on.
        self._share_ppm = self.draw.choice((250_000, 500_000, 900_000))
        tasks = 9 * ["task"]
        if knobs.durable_jobs:
            tasks += 3 * [DURABLE]
        if knobs.max_lost_deliveries <= 2:
            tasks.append(POISON)
        self.sources |= {
            "NewJob.task": lambda: self.draw.choice(tasks),
            "NewJob.queue": lambda: self.draw.choice(QUEUES),
            "EditJob.args": self._edited_args,
        }

    def prepare(self, draw: Stream, job_id: str = "") -> None:
        """Let the next commands use this stream and the newest state. Those that are drawn as
        repeated commands name this job, or any job."""
        store = self._client.oracles.current_store()
        self.draw = draw
        self.wt = self._client.wall_ms()
        self.always = ()
        self.job_id = job_id or self.any_job_id()
        job = store.jobs.get(self.job_id)
        self.lease = store.leases.get(job.token) if job else None

    def of(self, owner: str, name: str, hint: TypeHint, default: object = None) -> Decoded:
        value = super().of(owner, name, hint, default)
        if type(value) is int and name.endswith("_ms"):
            return min(value, WAIT_MS_MAX)
        if type(value) is int and name.endswith("_wt"):
            self._client.oracles.on_requested(value)
        return value

    def unique_bytes(self) -> bytes:
        """Return a small value, because members may have room for only a few hundred bytes."""
        return b"%d.%d" % (self._client.id, self.number())

    def _is_chosen(self, record_type: type, option: str) -> bool:
        return option in self.always or super()._is_chosen(record_type, option)

    def _job(self) -> c.NewJob:
        if self.always:  # An earlier job may lack these options, so this one must not resemble it.
            self._earlier.clear()
        job = super()._job()
        if job.retry and not job.retry.delays_ms:  # The default delay of a retry is longer than a run.
            job = job._replace(retry=job.retry._replace(base_ms=job.retry.base_ms or RETRY_MS))
        job = job._replace(timeout_ms=job.timeout_ms and max(job.timeout_ms, TIMEOUT_MS_MIN))
        named, order = self._client.new_job(EnqueueOp(0, 0) if job.retry else SendOp(0, 0))
        order.shared = bool(job.unique_key)
        order.brief = bool(job.retention_ms)
        return job._replace(args=named.args)

    def _edited_args(self) -> bytes:
        job = self.store.jobs.get(self.job_id)
        return (name_in(job.spec.args) if job else b"") + EDITED + self.unique_bytes()

    def _fitted(self, command: c.Command) -> c.Command:
        match command:
            case c.SetRangeInHash():  # The fuzzer would also overwrite the members' own hashes.
                return command
            case c.EnqueueJobs():  # The fuzzer may put jobs in its place that no client has ordered.
                return command
            case c.Transaction():
                return replace(command, preconditions=command.preconditions[: self.draw.choice((0, 0, 1))])
            case _:
                return super()._fitted(command)


class DrawnRequests(Requests):
    """Performs the operations `jobs` and `command`, and their variants that have a fixed option or
    command."""

    def __init__(self, client: Requester, case: Case[WithClients]) -> None:
        super().__init__(client, case)
        self.drawn = ClientCommands(client, case)
        if key(case.seed, "patience", client.id) % 3:
            self.patience_ms = OUTCOME_MS  # Otherwise an election would drop most commands.

    def ways(self) -> Ways:
        return {
            K.JOBS: self.jobs, K.BLEND: self.jobs, K.TENANT: self.tenant, K.ORDERED: self.ordered,
            K.DEBOUNCE: self.debounce, K.SET_RULE: self.set_rule, K.COMMAND: self.command,
        }  # fmt: skip

    def jobs(self, op: DrawnOp, *always: str) -> None:
        """Enqueue a series of jobs, with short pauses. All jobs get the options in `always`."""
        draw = self.draw(op, "jobs")
        pause_ms = draw.choice((0, 1, 10, 40))
        for position in range(draw.between(1, 3)):
            self.client.later(position * pause_ms, partial(self._send, c.EnqueueJobs, draw, "", always))

    def tenant(self, op: DrawnOp) -> None:
        self.jobs(op, "start.tenant")

    def ordered(self, op: DrawnOp) -> None:
        """Enqueue a series of ordered jobs. Half of the series get few attempts, so that their jobs
        can fail permanently."""
        self.jobs(op, "start.ordered", *["retry.attempts"] * (op.draw % 2))

    def debounce(self, op: DrawnOp) -> None:
        """Enqueue a series of debounced jobs. Most series have a delay, so that later calls find an
        earlier job still waiting."""
        self.jobs(op, *("start.debounce", "delay_ms", "start.debounce_max_ms")[: 1 + op.draw % 4])

    def set_rule(self, op: DrawnOp) -> None:
        self._send(c.SetRule, self.draw(op, "set rule"))

    def command(self, op: DrawnOp) -> None:
        draw = self.draw(op, "command")
        self.drawn.prepare(draw)
        self.send_commands(self.drawn.job_id, draw)

    def send_commands(self, job_id: str, draw: Stream) -> None:
        """Send up to three commands about one job, with short pauses. A command with more fields
        is drawn more often. Few seeds use the storage API, because it takes jobs away from the
        other features."""
        model = self.client.oracles.model
        pause_ms = draw.choice((0, 1, 30, 200))
        left_out = (c.StorageCall, c.Transaction) if key(self.case.seed, "storage API") % 4 else ()
        kinds = [kind for kind in DRAWN if model is None or model.replays(kind)]
        weighted = [kind for kind in kinds if not issubclass(kind, left_out) for _ in fields_of(kind)]
        for position in range(draw.between(1, 3)):
            self.client.later(position * pause_ms, partial(self._send, draw.choice(weighted), draw, job_id))

    def _send(
        self, kind: type[c.Command], draw: Stream, job_id: str = "", always: Sequence[str] = ()
    ) -> None:
        self.drawn.prepare(draw, job_id)
        self.drawn.always = always
        if command := self.drawn.command(kind, is_repeated=True):
            self.submit(command, partial(self._on_answer, command))

    def _on_answer(self, command: c.Command, value: Decoded, error: QuorkerError | None) -> None:
        jobs: Sequence[c.NewJob] = (*getattr(command, "jobs", ()), *getattr(command, "callbacks", ()))
        ids = [job_id for _, job_id in enqueued_by(command, value)] if error is None else []
        self.client.on_enqueued([self.client.oracles.orders[job.args] for job in jobs], ids, error)
