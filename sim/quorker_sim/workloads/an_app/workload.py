"""Implements `StackWorkload` with an App in each client process."""

import math
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, ExitStack, contextmanager, suppress
from functools import partial
from importlib import import_module
from typing import Any, Final
from unittest.mock import patch

import trio

from quorker import InvalidInput, QuorkerError
from quorker.admin import changes, history
from quorker.admin.backups import resume_restored
from quorker.admin.reads import run
from quorker.client.operations import run_async
from quorker.worker.large_value_sweep import sweep
from quorker_core.errors import OperationError
from quorker_core.history.ranges import Ranges, contains, without
from quorker_core.jobs.commands.new_job import BATCH_REFERENCE
from quorker_core.jobs.commands.outcome import ApplyResult
from quorker_core.jobs.kernel.job_table import Jobs
from quorker_core.jobs.records.jobs import Job, number_of
from quorker_core.jobs.records.lifecycle import AWAITING, DELETED, ENQUEUED, FAILED, QUARANTINED, WAITING
from quorker_core.jobs.schedules.commands import RECURRING_HEADER
from quorker_core.jobs.store import JobStore
from quorker_core.member.log_time import level_in
from quorker_core.raft.messages import Entry
from quorker_sim.cases.case import Case
from quorker_sim.cases.faults import FaultKind
from quorker_sim.cluster.cases.operations import Op, UseOp
from quorker_sim.cluster.cases.subjects import BuiltInApp
from quorker_sim.cluster.stories.holders import fetch_of
from quorker_sim.stack_engine.app_support import replacements
from quorker_sim.stack_engine.cancellation import cancellable
from quorker_sim.stack_engine.oracles.leases import Holder
from quorker_sim.stack_engine.process import Process
from quorker_sim.stack_engine.stack import Stack
from quorker_sim.stack_engine.stale_backups import check_copied_files
from quorker_sim.stack_engine.trial_operator import TrialOperator
from quorker_sim.stack_engine.violation_words import Phrase, gaps_words
from quorker_sim.stack_engine.worker import RESTART_SECONDS
from quorker_sim.stack_engine.workload import BackupContents, StackWorkload, TakenBackup
from quorker_sim.workloads.an_app import audit, failed_jobs, histories
from quorker_sim.workloads.an_app.actions import ACTOR, STORE_LIMITS, Actions
from quorker_sim.workloads.an_app.bodies import APPROVAL
from quorker_sim.workloads.an_app.calls import IDLE
from quorker_sim.workloads.an_app.connections import broadcast, misconnect
from quorker_sim.workloads.an_app.ended_sessions import end_session
from quorker_sim.workloads.an_app.ledger import UNLIMITED_BYTES, Facts, Ledger, position_of
from quorker_sim.workloads.an_app.locks import LOCKS, answer_in_thread
from quorker_sim.workloads.an_app.program import Program, Work
from quorker_sim.workloads.an_app.recipes import BODIES, RecipeJobs, add_recipes
from quorker_sim.workloads.an_app.sizes import small_sizes
from quorker_sim.workloads.an_app.storage_api import FETCH_QUEUE, hold_eventful_fetch
from quorker_sim.workloads.an_app.tasks import FOLDER, open_program, run_worker
from quorker_sim.workloads.an_app.timeline import ENDED, KEPT, LOST, JobTimeline, name_of, require
from quorker_sim.world.phrases import listed
from quorker_sim.world.process_ids import ProcessId, client_id
from quorker_sim.world.randomness import Stream
from quorker_transport.client.client import Client
from quorker_transport.member.node import Node

SLOTS_MAX: Final = 10  # A run has time for this many waiting jobs of schedules at its end.
STREAK_MIN: Final = 4  # Real workers prefetch only after 16 short jobs in a row.


@contextmanager
def open_workload(stack: Stack, operator: TrialOperator) -> Generator[AppWorkload]:
    """Yield the workload of a run, and remove its large values afterwards."""
    files, root = import_module("fsspec").url_to_fs(FOLDER)
    with ExitStack() as undo:
        workload = AppWorkload(stack, operator)
        patches = replacements() | {"quorker.worker.prefetch_backlog.STREAK_MIN": STREAK_MIN}
        patches["quorker.client.operations._answer_blocking"] = answer_in_thread
        patches |= small_sizes(stack.world.case.seed)
        if workload.has_small_disks:
            patches |= failed_jobs.SMALL_DISKS
        for target, replacement in patches.items():
            if not (workload.has_default_sizes and isinstance(replacement, int)):
                undo.enter_context(patch(target, replacement))
        undo.callback(lambda: files.exists(root) and files.rm(root, recursive=True))
        undo.enter_context(patch.object(Jobs, "remove", workload.noting_removals(Jobs.remove)))
        yield workload


class _Served:
    """Holds the running program of one client, and counts the calls that it has not finished."""

    def __init__(self, program: Program, cluster: Client | Node) -> None:
        self.program = program
        self.open_calls = 0
        self.driver = cluster.own if isinstance(cluster, Node) else cluster.driver
        self._requests, self._received = trio.open_memory_channel[Work](math.inf)

    @property
    def is_running(self) -> bool:
        process = self.program.process
        return not process.is_dead and not process.stopping.is_set()

    def start(self, work: Work) -> None:
        self.open_calls += 1
        self._requests.send_nowait(work)

    async def serve(self, nursery: trio.Nursery) -> None:
        async for work in self._received:
            nursery.start_soon(self._perform, work)

    async def _perform(self, work: Work) -> None:
        with self.program.process.judging(who=self.program.process.name):
            try:
                await cancellable(self.program.process, work)()
            except QuorkerError as error:
                if isinstance(error, InvalidInput) and self.program.ledger.intents.is_quiet:
                    raise
                self.program.tell(f"is told {error!r}")
        self.open_calls -= 1


class AppWorkload(StackWorkload):
    """Passes the actions of a test case to the client programs and the simulated operator, and
    checks the outcome."""

    def __init__(self, stack: Stack, operator: TrialOperator) -> None:
        self._stack = stack
        self._operator = operator
        self._world = stack.world
        self._ledger = Ledger(self._world)
        self._ledger.may_have_gaps |= _harms_disks(self._world.case)
        self.has_default_sizes = self._ledger.has_default_sizes
        self.has_small_disks = self._ledger.has_small_disks
        self._clients: dict[int, _Served] = {}
        # This maps each backup to the number of earlier restores, and to the ledger's facts and the
        # store as they were at the backup's log index.
        self._backups: dict[TakenBackup, tuple[int, Facts, JobStore]] = {}
        self._probed: set[_Served] = set()
        self._draw = Stream(self._world.case.seed, "audit")
        self._recipes = RecipeJobs()
        self._count = self._token_max = self._damages = 0
        self._is_helping = False

    async def serve(self, number: int, process: Process, cluster: Client | Node) -> None:
        async with open_program(process, cluster, self._ledger) as program, trio.open_nursery() as nursery:
            add_recipes(program.app)
            program.holder = Holder(number, process, cluster, self._stack.leases)
            program.holder.slots = self._stack.knobs.slots
            client = self._clients[number] = _Served(program, cluster)
            nursery.start_soon(client.serve, nursery)
            if process.computer.starts == 1 and number == 1:
                client.start(partial(self._keep_few_jobs_in_memory, program))
            await run_worker(program, self._stack.knobs.slots)
            nursery.cancel_scope.cancel()

    async def _keep_few_jobs_in_memory(self, program: Program) -> None:
        await trio.sleep(1)
        await run(program.connection, history.set_limits(ACTOR, memory_jobs=self._draw.choice((0, 3, 3, 12))))

    def _name(self) -> str:
        self._count += 1
        return f"call{self._count}"

    def perform(self, op: Op) -> None:
        if isinstance(op, UseOp):
            self._use(op)
            return
        self._world.note(f"action {op.kind}")
        if client := self._clients.get(op.node):
            client.program.process.stop(RESTART_SECONDS)

    def _use(self, op: UseOp) -> None:
        self._world.note(f"action {op.action}")
        if op.action == "recall" and op.draw % 2 and len(self._stack.members) > 1:
            self._act(op.node, "race-recalls", op.draw)
        elif op.action in ("recall", "back-up"):  # Jobs should also return to memory during a backup.
            for number in self._clients:
                self._act(number, "recall", op.draw)
            if not op.draw % 5:
                self._act(op.node, "recall-many", op.draw)
        if not self._is_done_by_operator(op) and op.action != "recall":
            self._act(op.node, op.action, op.draw)

    def _act(self, number: int, action: str, choice: int) -> None:
        client = self._clients.get(number)
        name = self._name()
        if client is None or not client.is_running:
            return
        program = client.program
        draw = Stream(self._world.case.seed, "action", choice)
        others: dict[str, Work] = {
            "recipe": partial(self._recipes.enqueue, program, draw),
            "recall-many": partial(histories.recall_many, program, draw),
            "fail-jobs": partial(failed_jobs.fail_jobs, program, name, draw),
            "broadcast": partial(broadcast, program, name, draw),
            "end-session": partial(end_session, program, name, choice),
            "eventful-fetch": partial(hold_eventful_fetch, program, choice, draw),
            "misconnect": partial(misconnect, program, name, draw),
        }
        client.start(others.get(action) or Actions(program, name, draw).by_name()[action])

    def _is_done_by_operator(self, op: UseOp) -> bool:
        """Start the action and return True if the operator performs it. Return False if a client
        must perform it."""
        operator = self._operator
        match op.action:
            case "back-up":
                operator.plan(operator.back_up)
            case "restore":
                operator.plan(partial(self._restore, op.draw))
            case "hand-over":
                operator.plan(partial(operator.hand_over, op.draw))
            case "copy-member":
                operator.plan(partial(operator.copy_member, op.draw))
            case "damage-history":
                self._damage_history(Stream(op.draw, "damage"))
            case _:
                return False
        return True

    async def _restore(self, choice: int) -> None:
        if not self._operator.backups:
            await self._operator.back_up()
        self._operator.restore(choice)

    def _damage_history(self, draw: Stream) -> None:
        self._ledger.may_have_gaps = True
        self._damages = self._damages + 1
        name = draw.choice(self._stack.members)
        seconds = draw.between(300, 900) / 1000
        if name not in self._stack.processes:  # It was added, but has not started yet.
            return
        disk = self._stack.processes[name].history
        match draw.below(8):
            case 0 | 1:
                self._world.nursery.start_soon(disk.fill_for, seconds)
            case 2:
                self._world.nursery.start_soon(disk.fail_for, seconds)
            case 3 | 4:
                disk.damage_record(draw.below(1 << 16))
            case 5 | 6 if node := self._stack.nodes.get(name):
                self._world.nursery.start_soon(disk.fill_queue_for, seconds, node.job_history.archive)
            case _:
                disk.damage_file()
        self._operator.plan(partial(self._read_at_damaged, name, seconds, draw))

    async def _read_at_damaged(self, name: ProcessId, seconds: float, draw: Stream) -> None:
        """Read jobs that were moved to the history through the member `name`, whose history is
        damaged for some `seconds`: any jobs at first, and later the newest ones."""
        with suppress(QuorkerError):
            async with self._operator.connect(name) as client:
                if draw.below(2):
                    await client.query("search_jobs", {"count": 500})
                await self._find_at_damaged(client, draw.sample(self._ledger.timeline.calls_on_disk(), 4))
                await trio.sleep(seconds / 2)
                newest = self._ledger.timeline.calls_on_disk()[-3:]
                await trio.sleep(histories.APPLY_SECONDS)
                await self._find_at_damaged(client, newest)

    async def _find_at_damaged(self, client: Client, job_ids: Sequence[str]) -> None:
        """If nothing else has failed, a second read must find each job, because the other members
        supply it."""
        ledger = self._ledger
        for job_id in job_ids:
            ask = partial(client.query, "job", {"job_id": job_id}, consistency="linearizable")
            is_found = (await ask()).value or (await ask()).value
            is_alone = ledger.intents.is_quiet and self._damages == 1 < len(self._stack.members)
            may_be_gone = not is_alone or not ledger.timeline.must_exist(job_id)
            require(is_found or may_be_gone, KEPT, f"the damaged member does not find {job_id}", job=job_id)

    # ------------------------------------------------------------------ the log and backups

    def noting_removals(
        self, remove: Callable[[Jobs, Sequence[Job]], None]
    ) -> Callable[[Jobs, Sequence[Job]], None]:
        """Wrap `Jobs.remove`, so that the ledger sees the last state of each job that is removed
        from the store of the committed log."""

        def note_and_remove(jobs: Jobs, removed: Sequence[Job]) -> None:
            if jobs is self._stack.log.store.jobs:
                self._ledger.removed.extend(removed)
            remove(jobs, removed)

        return note_and_remove

    def on_entry(self, node: int, entry: Entry, outcome: ApplyResult | None) -> None:
        if outcome is not None:
            self._token_max = max([self._token_max, *self._stack.log.store.leases])
            self._ledger.on_applied(self._stack.log.store, outcome)
        elif level_in(entry):
            self._ledger.on_level_raised(self._stack.log.store)

    def acknowledged(self) -> list[str]:
        return [job_id for job_id, _ in self._ledger.timeline.acknowledged.values()]

    def on_backup(self, backup: TakenBackup, contents: BackupContents) -> None:
        """Check that a backup has each job once, as it was at the backup's index."""
        ledger = self._ledger
        store = contents.store
        name = f"the backup as of entry {backup.index}"
        facts = ledger.facts_until(position_of(store))
        timeline = ledger.timeline_of(facts)
        for job_id in backup.acknowledged:
            problem = f"{name} lacks {job_id}, which was acknowledged before the backup began"
            require(job_id in timeline.jobs, LOST, problem, job=job_id)
        for job in filter(name_of, store.jobs.values()):
            known = timeline.jobs.get(job.id)
            problem = f"{name} has other states of {job.id} than the log"
            require(known and known.states == job.states, LOST, problem, job=job.id)
        outdated = [each.job_id for each in contents.records if timeline.on_disk.get(each.job_id) != each]
        problem = f"{name} has outdated records of {listed(outdated)}"
        require(contents.missing or not outdated, LOST, problem, job=outdated)
        on_disk = {record.job_id for record in contents.records}
        lacking = [job_id for job_id in timeline.jobs if job_id not in store.jobs and job_id not in on_disk]
        # A size limit may have removed these jobs from the history since the backup's index.
        trimmed = [*ledger.timeline.excused.intersection(lacking)]
        lost = [job_id for job_id in lacking if timeline.must_exist(job_id) and job_id not in trimmed]
        may_lack_jobs = ledger.may_have_gaps or ledger.timeline.purged or not ledger.intents.is_quiet
        reported = contents.missing if may_lack_jobs or not backup.content else 0
        require(len(lost) <= reported, LOST, f"{name} lacks {listed(lost)}", job=lost)
        own = [
            each
            for each in lost
            if each in timeline.on_disk and timeline.on_disk[each].number > contents.own_after
        ]
        problem = f"{name} lacks {listed(own)}, which its log has"
        require(not own or ledger.may_have_gaps, LOST, problem, job=own)
        facts.append(
            (position_of(store), lambda timeline: timeline.excuse(lacking if contents.missing else trimmed))
        )
        self._backups[backup] = ledger.era, facts, store

    def on_restored(self, backup: TakenBackup) -> None:
        _, facts, store = self._backups[backup]
        newest = max([self._token_max, *map(number_of, self._ledger.changed_at)])
        restored = self._stack.log.store
        require(
            restored.first_future_token > newest,
            "tokens grow [C6]",
            "a restored cluster would reuse job ids",
            token=newest,
            entry=backup.index,
        )
        self._recipes.jobs.clear()
        self._ledger.go_back(facts, store, restored)
        self._ledger.may_have_gaps |= not self._ledger.timeline.excused.isdisjoint(
            self._ledger.timeline.on_disk
        )

    # ------------------------------------------------------------------ the recovery

    def begin_recovery(self) -> None:
        self._probed.clear()

    def latest_wt(self) -> int:
        store = self._stack.log.store
        return max([store.wt, *(job.due_wt for job in self._unfinished() if job.spec.task not in BODIES)])

    def _unfinished(self) -> list[Job]:
        recipes = (job for job in self._stack.log.store.jobs.values() if job.spec.task in BODIES)
        return [job for job in (*self._ledger.timeline.jobs.values(), *recipes) if job.state not in ENDED]

    def missing(self, store: JobStore) -> str:
        for number in range(1, self._stack.knobs.clients + 1):
            client = self._clients.get(number)
            if client is None or not client.is_running:
                return Phrase(f"c{number} does not start", who=client_id(number))
            if client not in self._probed and not client.open_calls:
                client.start(partial(self._probe, client))
        helper = self._clients[1]
        chores = [*self._chores(helper.program, store)]
        if chores and not self._is_helping:
            self._is_helping = True
            helper.start(partial(self._help, chores))
        for number, client in self._clients.items():
            if client.open_calls or client not in self._probed:
                return Phrase(f"a call of c{number} does not end, or fails", who=client_id(number))
        if deferred := self._stack.log.general.calls.deferred():  # Their callers may have given up.
            return Phrase("a command waits for a job from the history", call=deferred)
        if unfinished := self._unfinished()[:3]:
            states = listed([f"{job.id} is still {job.state}" for job in unfinished])
            return Phrase(states, job=[job.id for job in unfinished])
        if chores:
            return Phrase(f"{chores[0]} has no effect", who="c1")
        if held := [name for name in LOCKS if name in store.locks]:
            return Phrase(f"the lock on {held[0]} is not released", lock=held[0])
        if kept := [token for token in store.leases.fetched if store.leases[token].queue == FETCH_QUEUE]:
            what = fetch_of(store.leases[kept[0]].job_id)
            return Phrase(f"{what} stays with a call that has ended", token=kept[0])
        for number, client in self._clients.items():
            for token, job_id in client.program.running.items():
                return Phrase(f"c{number} does not stop the task of {job_id}", token=token)
            if client.driver.session.unanswered:
                return Phrase(f"a command of c{number} gets no answer", who=client_id(number))
        return self._missing_copies()

    async def _probe(self, client: _Served) -> None:
        await Actions(client.program, self._name(), Stream(0, "probe")).probe()
        self._probed.add(client)

    async def _help(self, chores: list[Work]) -> None:
        try:
            for chore in chores:
                with suppress(QuorkerError):
                    await chore()
        finally:
            self._is_helping = False

    def _chores(self, program: Program, store: JobStore) -> Generator[Work]:
        """Yield what an operator must do so that all jobs can end."""
        app = program.app
        timeline = self._ledger.timeline
        yield from (
            partial(app.schedules.aremove, name) for name in store.recurring if name not in app.declared
        )
        yield from (
            partial(app.schedules.apause, each.id)
            for each in store.recurring.values()
            if each.id in app.declared and not each.paused
        )
        if any(queue.paused for queue in store.queues.values()):
            yield partial(run, program.connection, resume_restored(ACTOR))
        yield from (
            partial(app.queues.aresume, queue.name) for queue in store.queues.values() if queue.paused
        )
        yield from (partial(app.workers.aresume, name) for name in store.paused_workers)
        yield from (partial(app.limits.areset, row["name"]) for row in _rows(store, "rules", kind="limit"))
        yield from (partial(app.tenants.areset, row["name"]) for row in _rows(store, "rules", kind="tenant"))
        if store.limits.max_jobs < STORE_LIMITS["max_jobs"]:
            yield partial(run, program.connection, changes.set_store_limits(ACTOR, STORE_LIMITS))
        if store.history.max_bytes < UNLIMITED_BYTES:
            yield partial(run, program.connection, history.set_limits(ACTOR, max_bytes=UNLIMITED_BYTES))
        if any(job.spec.queue == IDLE and job.state in WAITING for job in store.jobs.values()):
            self._ledger.intents.deleted.add(IDLE)
            yield partial(app.queues.apurge, IDLE, state=WAITING)
        for row in _rows(store, "held_keys"):
            if row["state"] == FAILED:
                yield partial(self._delete, program, row["job_id"])
        yield from (partial(self._delete, program, each) for each in surplus_slots(timeline.jobs.values()))
        for job in timeline.jobs.values():
            if job.state == QUARANTINED and _always_times_out(self._ledger, job):
                yield partial(self._delete, program, job.id)
            elif job.state == QUARANTINED:
                yield partial(app.job(job.id).arequeue, expected="Quarantined")
            elif job.state == AWAITING and job.is_parked and _awaits_approval(store, job):
                yield partial(app.job(job.id).asignal, APPROVAL, "at last")
            elif job.state == AWAITING and not job.is_parked and _waits_for_a_requeue(timeline, job):
                yield partial(self._delete, program, job.id)

    async def _delete(self, program: Program, job_id: str) -> None:
        self._ledger.intents.deleted.add(job_id)
        await program.app.job(job_id).adelete()

    def _gaps(self) -> list[Ranges]:
        return [
            self._stack.nodes[name].job_history.gaps
            for name in self._stack.members
            if name in self._stack.nodes
        ]

    def _missing_copies(self) -> str:
        """Return "" once each member has all records that any member has."""
        gaps = self._gaps()
        if any(without(each, gaps[0]) or without(gaps[0], each) for each in gaps):
            return f"the members do not fill the gaps of their histories: {'; '.join(map(gaps_words, gaps))}"
        return ""

    # ------------------------------------------------------------------ the verdict

    async def judge(self, store: JobStore) -> None:
        self._ledger.timeline.check_debounced()
        if not self._stack.knobs.audit:
            return
        done = trio.Event()

        async def audit_all() -> None:
            await self._audit()
            done.set()

        self._operator.plan(audit_all)
        await done.wait()

    def _connect_for_audit(
        self, name: ProcessId, *, writes: bool = False
    ) -> AbstractAsyncContextManager[Client]:
        """Connect to the member `name` with a long timeout. The audit checks answers, not their
        delay, and on a slow network they can take longer than the operator usually waits."""
        return self._operator.connect(name, writes=writes, timeout=self._world.case.calm_ns / 1e9)

    async def _audit(self) -> None:
        ledger = self._ledger
        members = self._stack.members
        if ledger.may_have_gaps:
            await self._uncover_damage()
        self._excuse_gaps()
        if self.has_small_disks:
            await self._audit_failed_jobs()
        reader = self._draw.choice(members)
        for name in members:
            async with (
                self._connect_for_audit(name, writes=name == reader) as client,
                open_program(self._operator.process, client, ledger) as program,
            ):
                await client.query("clock", {}, consistency="linearizable")
                await audit.check_searches(program, self._draw, self._stack.log.store.lt)
                if name == reader:
                    await self._sweep(program)
                    await audit.check_results(program, self._draw)
                    await self._recipes.check_ends(program)
                    await audit.check_drained(program, self._stack.knobs.slots)
        check_copied_files(self._stack, reader)
        await self._audit_histories(reader)

    async def _audit_failed_jobs(self) -> None:
        """Check the failed jobs at each member, unless the run has also changed the limits."""
        case = self._world.case
        if any(not isinstance(op, UseOp) or op.action != "fail-jobs" for op in case.subject.ops):
            return
        may_lose = any(fault.kind is not FaultKind.FILE_FULL for fault in case.plan)
        for name in self._stack.members:
            node = self._stack.nodes[name]
            await node.query("clock", {}, consistency="linearizable")
            await failed_jobs.check_kept(node, self._ledger.timeline, may_lose=may_lose)

    async def _audit_histories(self, reader: ProcessId) -> None:
        """Check the history database of each up-to-date member. The last audit of a run also brings
        many jobs back into memory, and then sets a size limit and checks its effect."""
        ledger = self._ledger
        world = self._world
        if not (nodes := self._settled_nodes()):
            return
        for node in nodes:
            histories.check_history(node, ledger.timeline, self._draw)
        if not world.case.of(BuiltInApp).subject.restores or world.sometimes["final restore"]:
            async with (
                self._connect_for_audit(reader, writes=True) as client,
                open_program(self._operator.process, client, ledger) as program,
            ):
                with suppress(OperationError):
                    await histories.recall_many(program, self._draw)
                await trio.sleep(2 * histories.APPLY_SECONDS)
                await self._check_size_limits(program)

    async def _check_size_limits(self, program: Program) -> None:
        for scope in self._scopes_to_limit():
            if nodes := self._settled_nodes():
                await histories.check_size_limit(program, nodes, scope, self._draw)

    def _scopes_to_limit(self) -> Sequence[str]:
        """Return what the audit limits, one after the other. "" is the whole history."""
        if self.has_small_disks:
            return self._draw.choice(("queue", "task")), ""
        return (self._draw.choice(("", "queue", "task")),)

    def _settled_nodes(self) -> list[Node]:
        """Return the members that have written all records, or none if any history has a gap."""
        timeline = self._ledger.timeline
        running = self._stack.nodes
        if not timeline.on_disk or any(self._gaps()):
            return []
        nodes = [running[name] for name in self._stack.members if name in running]
        nodes = [each for each in nodes if each.replica.store.history.last == timeline.last_record]
        for node in nodes:
            histories.settle(node)
        return nodes

    async def _uncover_damage(self) -> None:
        """Read each history, because damage is noticed only then, and wait for its repair."""
        for name in self._stack.members:
            await self._read_history(name)
        with trio.move_on_after(self._world.case.calm_ns / 1e9):
            while self._missing_copies():  # noqa: ASYNC110  # there is no event to wait for
                await trio.sleep(0.1)
        require(not self._missing_copies(), "liveness", self._missing_copies(), file=self._stack.members)

    async def _read_history(self, name: ProcessId) -> None:
        async with self._connect_for_audit(name) as client:
            with suppress(QuorkerError):
                covered = [(0, 1)]
                while covered:
                    _, covered = (
                        await client.query("history_copy", {"ranges": [(covered[-1][1], 1 << 30)]})
                    ).value

    def _excuse_gaps(self) -> None:
        """Stop expecting the jobs in the reported gaps of the history, which no member has any
        more."""
        ledger = self._ledger
        gaps = self._gaps()[0]
        problem = f"the history lacks {gaps_words(gaps)}, although members have only crashed"
        require(ledger.may_have_gaps or not gaps, KEPT, problem, file=self._stack.members)
        lost = [job_id for job_id, each in ledger.timeline.on_disk.items() if contains(gaps, each.number)]
        ledger.record(lambda timeline: timeline.excuse(lost))

    async def _sweep(self, program: Program) -> None:
        """Remove the unused large values at once, unless a backup will still need them."""
        if self._gaps()[0] or (
            self._world.case.of(BuiltInApp).subject.restores and not self._world.sometimes["final restore"]
        ):
            return
        for _ in range(2):
            await run_async(program.app, sweep(program.app.large_values, 0))


def _harms_disks(case: Case) -> bool:
    return any(
        fault.kind in (FaultKind.FILE_FULL, FaultKind.DISK_STALL, FaultKind.WIPE) for fault in case.plan
    )


def _rows(store: JobStore, query: str, **args: Any) -> list[Any]:
    answer: Any = store.query(query, args)
    return [*answer["rows"]]


def _waits_for_a_requeue(timeline: JobTimeline, job: Job) -> bool:
    """Return whether a job still waits because its failed parent may be requeued."""
    ends = (FAILED, DELETED) if job.spec.parent_id.startswith(BATCH_REFERENCE) else (FAILED,)
    return any(each.state in ends for each in timeline.parents_of(job))


def surplus_slots(jobs: Iterable[Job]) -> list[str]:
    """Return the jobs of schedules that a run has no time for. Even without faults, a schedule can
    have many slots at once, because the recovery sets all wall clocks to the latest one."""
    slots = [job.id for job in jobs if job.state == ENQUEUED and RECURRING_HEADER in dict(job.spec.headers)]
    return slots[SLOTS_MAX:]


def _always_times_out(ledger: Ledger, job: Job) -> bool:
    """Return whether a job keeps timing out however often it is requeued. On a slow network, the
    job's timeout can be too short to undo its steps."""
    quarantines = sum(each.name == QUARANTINED for each in job.states)
    has_timeout = "timeout" in ledger.timeline.call_of(job).options
    return quarantines >= 3 and has_timeout and not ledger.intents.is_fast


def _awaits_approval(store: JobStore, job: Job) -> bool:
    answer: Any = store.query("job_steps", {"job_id": job.id})
    return any(APPROVAL in row[0] and "waiting" in row for row in answer["rows"])
