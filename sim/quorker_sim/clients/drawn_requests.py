"""Enqueues jobs and sends commands that are drawn from their declarations, so that any feature can
meet any other.

Each seed turns on a random subset of the options of a job and of the commands (swarm testing). From
the options it makes a few *kinds* of jobs, like the tasks of an app. Jobs of one kind share their
keys and their tenant, so they compete and merge. Some differ from their kind in an option or two.

A command is sent to a random job of a random state, which gives rare states as many commands as
common ones. For that, clients look at the oracles' store, as no real client can. They send only
commands that a real client could have sent by chance.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

from quorker_core.errors import QuorkerError
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.bounds import ALL_TENANTS
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.tenants.handlers import SETTINGS
from quorker_core.packing import Decoded
from quorker_sim.cases.case import Case, JobsKnobs, Op, OpKind
from quorker_sim.clients.drawn_values import DURABLE, RULE_NAMES, TENANTS, WAIT_MS_MAX, Sources, Values
from quorker_sim.clients.ordering import POISON
from quorker_sim.clients.requests import OUTCOME_MS, Made, Requester, Requests
from quorker_sim.oracles.general.calls import enqueued_by
from quorker_sim.oracles.job_checks import EDITED, name_in
from quorker_sim.store.declarations import Field, build, fields_of, job_options, options_of
from quorker_sim.store.fitting import completed, is_well_formed, with_own_key
from quorker_sim.world.randomness import MILLION, Stream, key

KINDS: Final = 4
NEWEST_OPTIONS: Final = 4
POISON_PPM: Final = 100_000
TRIES_MAX: Final = 10  # attempts to draw a command whose fields fit together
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


class Swarm:
    """Holds the options and commands that the seed of a case turns on."""

    def __init__(self, case: Case) -> None:
        knobs, draw = case.jobs or JobsKnobs(), Stream(case.seed, "swarm")
        self.level = knobs.upgrades_to if case.changes_versions else knobs.supports
        self._seed, self._share_ppm = case.seed, draw.choice((400_000, 700_000, MILLION))
        self.options = [name for name in job_options(self.level) if self._is_on(name)]
        # The options that were declared last are the least tested. Most jobs get some of them.
        self.favourites = draw.sample(job_options(self.level)[-NEWEST_OPTIONS:], draw.below(4))
        # Few seeds use the storage API, because it takes jobs away from the other features.
        uses_storage_api = draw.chance(250_000)
        self.commands = [
            kind
            for kind in DRAWN
            if self._is_on(kind.__name__) and self.level >= kind.LEVEL
            if uses_storage_api or not issubclass(kind, c.StorageCall | c.Transaction)
        ]
        self.has_poison = knobs.max_lost_deliveries <= 2
        self.durable_kind = draw.below(KINDS) if knobs.durable_jobs else None

    def _is_on(self, name: str) -> bool:
        return key(self._seed, "swarm", name) % MILLION < self._share_ppm

    def options_of_kind(self, kind: int) -> list[str]:
        """Return the options that jobs of this kind share. A kind is a number that stands for a
        random set of options. Kind 0 has at most one option, so that its jobs are rarely merged or
        refused and can pile up."""
        if not kind:
            return self.favourites[:1]
        share_ppm = (100_000, 300_000, 500_000)[kind - 1]
        own = [name for name in self.options if key(self._seed, "kind", kind, name) % MILLION < share_ppm]
        return own + [name for name in self.favourites if key(self._seed, "favourite", kind, name) % 4]

    def options_of_command(self, kind: type[c.Command]) -> Sequence[str]:
        options = options_of(kind, self.level)
        return [name for name in options if self._is_on(f"{kind.__name__}.{name}")] or options


class DrawnRequests(Requests):
    """Performs the operations `jobs` and `command`, and their variants that have a fixed option or
    command."""

    def __init__(self, client: Requester, case: Case) -> None:
        super().__init__(client, case)
        self._swarm = Swarm(case)
        if key(case.seed, "patience", client.id) % 3:
            self.patience_ms = OUTCOME_MS  # Otherwise an election would drop most commands.

    def jobs(self, op: Op, *always: str, sometimes: Sequence[str] = ()) -> None:
        """Enqueue a series of jobs of one kind, in one command or with short pauses. All jobs get
        the options in `always`, and half of them also get those in `sometimes`."""
        draw = self.draw(op, "jobs")
        kind = 0 if always and draw.chance(500_000) else draw.below(KINDS)

        def make() -> Made:
            more = sometimes if sometimes and draw.below(2) else ()
            return self.drawn_job(draw, kind, (*always, *more), op.draw)

        count, pause_ms = draw.between(1, 5 if kind else 8), draw.choice((0, 1, 10, 40))
        if not pause_ms:
            self.enqueue(*[make() for _ in range(count)])
        for position in range(count if pause_ms else 0):
            self.client.later(position * pause_ms, lambda: self.enqueue(make()))

    blend = jobs

    def tenant(self, op: Op) -> None:
        self.jobs(op, "start.tenant")

    def ordered(self, op: Op) -> None:
        """Enqueue a series of ordered jobs. Half of the series get few attempts, so that their jobs
        can fail for good."""
        self.jobs(op, "start.ordered", *["retry.attempts"] * (op.draw % 2))

    def debounce(self, op: Op) -> None:
        """Enqueue a series of debounced jobs. Most series have a delay, so that later calls find an
        earlier job still waiting. Only some calls expire, so that a merge changes the expiry."""
        always = ("start.debounce", "delay_ms", "start.debounce_max_ms")[: min(3, 1 + op.draw % 4)]
        self.jobs(op, *always, sometimes=("start.within_ms",))

    def set_rule(self, op: Op) -> None:
        """Set a rule. Then usually enqueue several jobs to which the rule applies, to reach its
        limits."""
        draw = self.draw(op, "set rule")
        rule = self._send(c.SetRule, draw)
        if not isinstance(rule, c.SetRule) or rule.reset:
            return
        for position in range(draw.below(4)):
            self.client.later(5 + position * draw.choice((0, 10)), partial(self._press_against, rule, draw))

    def _press_against(self, rule: c.SetRule, draw: Stream) -> None:
        if rule.kind == "tenant":
            options = c.StartOptions(tenant=draw.choice(TENANTS) if rule.name == ALL_TENANTS else rule.name)
        else:
            options = c.StartOptions(f"{rule.name.partition('/')[0]}/pressed", limit=2)
        made = [self.drawn_job(draw, 0) for _ in range(draw.between(1, 4))]
        self.enqueue(*((job._replace(start=options), order) for job, order in made))
        # A weight matters only if another tenant competes.
        for tenant in (options.tenant, "rival") if rule.weight else ():
            made = [self.drawn_job(draw, 0) for _ in range(5)]
            self.enqueue(*((job._replace(start=c.StartOptions(tenant=tenant)), order) for job, order in made))

    def command(self, op: Op) -> None:
        draw = self.draw(op, "command")
        self.send_commands(self.some_job(draw), draw)

    def send_commands(self, job: Job | None, draw: Stream) -> None:
        """Send up to three commands about one job, with short pauses. A command with more fields
        is drawn more often."""
        model, pause_ms = self.client.oracles.model, draw.choice((0, 1, 30, 200))
        kinds = [kind for kind in self._swarm.commands if model is None or model.replays(kind)]
        weighted = [kind for kind in kinds for _ in fields_of(kind)]
        for position in range(draw.between(1, 3) if kinds else 0):
            self.client.later(position * pause_ms, partial(self._send, draw.choice(weighted), draw, job))

    # ------------------------------------------------------------------ jobs

    def drawn_job(self, draw: Stream, kind: int, always: Sequence[str] = (), series: int = 0) -> Made:
        """Return a random job with the options of this `kind` (see `Swarm.options_of_kind`) and the
        options in `always`. The value of each option is shared by all jobs of the kind, shared by
        all jobs of the `series`, or drawn for this job alone."""
        swarm, values = self._swarm, Values(c.NewJob, self._sources(draw, None))
        options = set(swarm.options_of_kind(kind) if kind or not always else ())
        while swarm.options and draw.chance(300_000):
            options ^= {draw.choice(swarm.options)}

        def value_of(field: Field) -> object:
            seed = self.case.seed
            shared_by = series if key(seed, "series", series, field.name) % 2 else kind
            is_own = draw.chance(150_000)
            return values.of(field, draw if is_own else Stream(seed, "value", shared_by, field.name))

        job = build(c.NewJob, completed((*options, *always)), value_of)
        if job.start is not None and self.client.oracles.model is not None:
            job = job._replace(start=with_own_key(job.start))
        named, order = self.client.new_job(Op(0, OpKind.ENQUEUE if job.retry else OpKind.SEND, 0))
        order.shared, order.brief = bool(job.unique_key), bool(job.retention_ms)
        is_durable = swarm.durable_kind is not None and (kind == swarm.durable_kind or draw.chance(100_000))
        task = POISON if swarm.has_poison and draw.chance(POISON_PPM) else job.task
        return job._replace(task=DURABLE if is_durable else task, args=named.args), order

    # ------------------------------------------------------------------ commands

    def _send(self, kind: type[c.Command], draw: Stream, job: Job | None = None) -> c.Command | None:
        made: list[Made] = []

        def on_answer(value: Decoded, error: QuorkerError | None) -> None:
            ids = [job_id for _, job_id in enqueued_by(command, value)] if command and error is None else []
            self.client.on_enqueued([order for _, order in made], ids, error)

        if command := self.drawn_command(kind, draw, job, made):
            self.submit(command, on_answer)
        return command

    def drawn_command(
        self, kind: type[c.Command], draw: Stream, job: Job | None, made: list[Made]
    ) -> c.Command | None:
        """Return a random well-formed command about this job, or None if none was found. The jobs
        that the command would create are put into the list `made`."""

        def new_job() -> c.NewJob:
            made.append(self.drawn_job(draw, draw.below(KINDS)))
            return _fitted(kind, made[-1][0])

        options = self._swarm.options_of_command(kind)
        sources = {**self._sources(draw, job), c.NewJob: new_job}
        if kind is c.SetRule:  # Tenants and limits have different names and settings.
            ruled = draw.choice(("tenant", "tenant", "limit"))
            options = [name for name in options if name in (*SETTINGS[ruled], "reset")] or SETTINGS[ruled]
            sources |= {"kind": lambda: ruled, "name": lambda: draw.choice(RULE_NAMES[ruled])}
        values = Values(kind, sources)
        count = draw.choice((1, 1, 2) if kind is c.SetRule else (0, 1, 1, 2))
        for _ in range(TRIES_MAX):
            made.clear()
            chosen = completed(draw.sample(options, count))
            command = build(kind, chosen, partial(values.of, draw=draw))
            if is_well_formed(command):
                return command
        return None

    def _sources(self, draw: Stream, job: Job | None) -> Sources:
        """Return the functions that draw the values which depend on the run."""
        oracles = self.client.oracles
        store = oracles.current_store()
        job_id = job.id if job else self.known_job(draw.below(1 << 16)) or "unknown"

        def any_job_id() -> str:
            return found.id if (found := self.some_job(draw)) else ""

        def batch_id() -> str:
            pending = [batch.id for batch in store.batches.values() if batch.pending]
            return draw.choice(pending or [""])

        def parent_id() -> str:
            batch = batch_id() if draw.chance(200_000) else ""
            return c.BATCH_REFERENCE + batch if batch else any_job_id()

        def job_name() -> bytes:
            # The oracles recognize a job by the name in its arguments, so an edit keeps that name.
            # Even if `job` is None, `job_id` may name a job that was enqueued after the operation
            # began.
            edited = job or store.jobs.get(job_id)
            return name_in(edited.spec.args) if edited else b""

        def storage_call() -> c.StorageCall:
            kind = draw.choice([each for each in DRAWN if issubclass(each, c.StorageCall)])
            return build(kind, (), partial(Values(kind, sources).of, draw=draw))

        def now_wt() -> int:
            oracles.on_requested(self.client.wall_ms() + 2 * WAIT_MS_MAX)
            return self.client.wall_ms()

        sources: Sources = {
            "job_id": lambda: job_id,
            "job_ids": lambda: draw.choice((job_id, any_job_id() or job_id)),
            "parent_id": parent_id,
            "batch_id": batch_id,
            "token": lambda: job.token if job and job.token else draw.choice([*store.leases.fetched] or [1]),
            "from_step": lambda: draw.choice([*store.steps.of(job_id).records] or [""]),
            "args": lambda: job_name() + EDITED + sources[bytes](),
            # The reference model numbers jobs differently from the store, so `after` is always 0 in
            # runs that use the model.
            "after": lambda: 0 if oracles.model else draw.below(store.order),
            "any_job_id": any_job_id,
            "now_wt": now_wt,
            bytes: lambda: b"%d" % draw.below(1 << 32),
            c.StorageCall: storage_call,
        }
        return sources

    def some_job(self, draw: Stream) -> Job | None:
        """Return a job of a random state, preferably one of the newest."""
        by_state: dict[str, list[Job]] = {}
        for job in self.client.oracles.current_store().jobs.values():
            by_state.setdefault(job.state, []).append(job)
        jobs = by_state[draw.choice(sorted(by_state))] if by_state else []
        return jobs[-draw.log_uniform(1, len(jobs))] if jobs else None


def _fitted(kind: type[c.Command], job: c.NewJob) -> c.NewJob:
    """If the command is `EnqueueBatch`, return the job without its own batch and parent, which that
    command sets."""
    if kind is not c.EnqueueBatch:
        return job
    return job._replace(batch_id="", parent_id="", on="any" if job.on == "deleted" else job.on)
