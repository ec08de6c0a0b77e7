"""Uses the App as applications and operators do. Each method is an `action` of the case."""

from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final

import trio

from quorker import QuorkerError
from quorker.admin import bulk, changes, history
from quorker.admin.members import read_findings, read_log, read_reports, read_workers
from quorker.admin.reads import run
from quorker.admin.search_language import search_of
from quorker.jobs import AnyHandle
from quorker.values.payload import decode_result
from quorker_core.jobs.records.lifecycle import DELETED, FAILED, QUARANTINED, SUCCEEDED
from quorker_core.replay import RECEIVE_AGAIN, has_name
from quorker_sim.cluster.cases.lease_situations import Disruption
from quorker_sim.cluster.cases.operations import QUEUES
from quorker_sim.stack_engine.threads import run_in_thread
from quorker_sim.workloads.an_app import audit
from quorker_sim.workloads.an_app.api_user import UNDONE_BY, ApiUser
from quorker_sim.workloads.an_app.arguments import NOT_FOR_FOLLOWERS
from quorker_sim.workloads.an_app.audit import check_calendar
from quorker_sim.workloads.an_app.bodies import APPROVAL, SIGNALS
from quorker_sim.workloads.an_app.brief_holds import hold_fetches_briefly, hold_locks_briefly
from quorker_sim.workloads.an_app.calls import (
    DURABLE_TASKS,
    IDLE,
    KEYS,
    OPTIONS,
    PLAIN_TASKS,
    SHARED,
    TAGS,
    ChildWait,
    TaskCall,
)  # fmt: skip
from quorker_sim.workloads.an_app.connections import recall_slowly
from quorker_sim.workloads.an_app.fetch_lines import fetch_in_line
from quorker_sim.workloads.an_app.filling import fill
from quorker_sim.workloads.an_app.ledger import UNLIMITED_BYTES
from quorker_sim.workloads.an_app.locks import LOCKS, LockUser, hold_eventful_lock
from quorker_sim.workloads.an_app.program import Program, Work
from quorker_sim.workloads.an_app.storage_answers import use_storage_api
from quorker_sim.workloads.an_app.storage_api import (
    FETCH_QUEUE,
    HOUR_MS,
    hold_fetched_job,
    hold_renewed_fetch,
    hold_storage_lock,
)
from quorker_sim.workloads.an_app.timeline import ENDED, require
from quorker_sim.workloads.an_app.workflows import RECEIVED, SentSignal
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import SECOND
from quorker_transport.client.client import Client

ACTOR: Final = "simulation"
API_CALLS: Final = 16  # in one action
CHANGES: Final = tuple(
    f"JobHandle.{each}" for each in ("cancel", "delete", "requeue", "reschedule", "restore")
)
READS: Final = tuple(f"JobHandle.{each}" for each in ("state", "result", "log", "steps", "published"))
SHORT_TIMEOUT_SECONDS: Final = 0.15
STORE_LIMITS: Final = {"max_jobs": 1_000_000, "piece": 500}


async def _ignoring_errors(work: Work) -> None:
    with suppress(QuorkerError):
        await work()


class Actions:
    """Performs one action of the simulated application, with random details from `draw`. Its task
    calls have names that begin with `name`. Errors of quorker end the action, as they would end a
    web request."""

    def __init__(self, program: Program, name: str, draw: Stream) -> None:
        self._program = program
        self._app = program.app
        self._ledger = program.ledger
        self._intents = program.ledger.intents
        self._name = name
        self._draw = draw
        self._calls = 0
        self._user = ApiUser(program, draw, self._call)

    def by_name(self) -> dict[str, Callable[[], Awaitable[None]]]:
        return {
            "enqueue": self.enqueue, "workflow": self.workflow, "chain": self.chain, "batch": self.batch,
            "burst": self.burst, "revise": self.revise, "schedule": self.schedule, "change": self.change,
            "recall": self.recall, "bulk": self.bulk, "limit": self.limit, "retain": self.retain,
            "read": self.read, "search": self.search, "monitor": self.monitor,
            "storage-api": self.storage_api, "api": self.api, "fill": self.fill,
            "restart-worker": self.restart_worker, "lock": self.lock, "work": self.work,
            "prefetch": self.prefetch, "lend": self.lend, "fetch": self.fetch, "revoke": self.revoke,
            "free-lock": self.free_lock, "renewed-fetch": self.renewed_fetch, "stop-worker": self.stop_worker,
            "timed-work": self.timed_work, "session-lock": self.session_lock, "lend-mutex": self.lend_mutex,
            "brief-locks": self.brief_locks, "brief-fetches": self.brief_fetches,
            "storage-lock": self.storage_lock, "lock-line": self.lock_line,
            "shorten-timeouts": self.shorten_timeouts, "eventful-lock": self.eventful_lock,
            "fetch-line": self.fetch_line, "race-recalls": self.race_recalls,
            "unfit-signals": self.unfit_signals,
        }  # fmt: skip

    def _call(
        self, tasks: Sequence[str] = PLAIN_TASKS, without: Collection[str] = (), **given: Any
    ) -> TaskCall:
        self._calls += 1
        name = f"{self._name}-{self._calls}"
        task = self._draw.choice(tasks)
        # Format levels below 6 have known bugs with debounce and tenants, so leave these options
        # out.
        if self._ledger.level < 6:
            without = (*without, "debounce", "tenant")
            given = {key: given[key] for key in given if key != "debounce"}
            task = "workflow" if task in DURABLE_TASKS else task
        return self._ledger.features.call(name, task, without, **given)

    def _follower(self, on: str, tasks: Sequence[str]) -> TaskCall:
        """Return a call for a continuation with the condition `on`. The chain or batch that it is
        put into supplies its parent."""
        call = self._call(tasks, NOT_FOR_FOLLOWERS)
        return replace(call, options={**call.options, "on": on})

    async def _enqueue(self, *calls: TaskCall) -> Sequence[AnyHandle]:
        async def send() -> list[AnyHandle]:
            if len(calls) == 1:
                return [await self._program.task_for(calls[0]).aenqueue(*calls[0].arguments)]
            return await self._app.aenqueue_many([*map(self._program.prepare, calls)])

        return await self._program.enqueue(calls, send)

    async def _enqueue_some(self, *calls: TaskCall) -> None:
        """Enqueue the calls together, or each from its own task, as the requests of a web server
        would."""
        if self._draw.below(2):
            await self._enqueue(*calls)
            return
        async with trio.open_nursery() as nursery:
            for call in calls:
                nursery.start_soon(_ignoring_errors, partial(self._enqueue, call))

    async def _pause(self, ms_max: int) -> None:
        await trio.sleep(self._draw.log_uniform(1, ms_max) / 1000)

    # ------------------------------------------------------------------ enqueueing

    async def enqueue(self) -> None:
        await self._enqueue_some(*(self._call() for _ in range(self._draw.choice((1, 2, 2, 4)))))

    async def probe(self) -> None:
        """Enqueue a simple job, which any healthy cluster accepts."""
        await self._enqueue(TaskCall(self._name, "plain"))

    async def burst(self) -> None:
        """Enqueue so many short jobs that workers prefetch. Long jobs among them may fill all
        slots, and some jobs are deleted while a worker may hold them."""
        draw = self._draw
        calls = [self._call(("plain",), without=OPTIONS) for _ in range(draw.between(24, 48))]
        slow = calls[draw.between(12, len(calls) - 8) :][: draw.choice((0, 1, 4, 8, 8))]
        short = partial(replace, failures=0, is_large=False, waits_for_child=False)
        jobs = await self._enqueue(
            *(short(call, work_ms=500 if call in slow else draw.below(3)) for call in calls)
        )
        if draw.below(2):
            for job in jobs[-3:]:
                await self._pause(60)
                await self._user.use("JobHandle.delete", job, expected=())

    async def revise(self) -> None:
        """Make several calls with one key, each after the answer to the one before."""
        key = self._draw.choice(KEYS)
        task = self._draw.choice(("plain", "plain", "workflow"))
        ordered = {"ordered": OPTIONS["ordered"](self._draw)} if self._draw.below(3) else {}
        without = {*OPTIONS} - {"tags", "headers", "priority", "retry", "retention"}
        for _ in range(self._draw.between(3, 5)):
            debounce = {"debounce": OPTIONS["debounce"](self._draw)} if self._draw.below(3) else {}
            await self._enqueue(replace(self._call((task,), without, **ordered, **debounce), key=key))
            await self._pause(100)

    async def chain(self) -> None:
        for _ in range(3 * self._draw.below(2)):
            await self._user.use("JobHandle.then")
        await self._user.use(self._draw.choice(("Call.enqueue", "App.enqueue_many")))

    async def batch(self) -> None:
        program = self._program
        without = (*SHARED, "enqueue_timeout")
        event, on = self._draw.choice((("then", "success"), ("on_failure", "failure"), ("finally_", "any")))
        callbacks = [self._follower(on, PLAIN_TASKS) for _ in range(self._draw.between(1, 2))]
        calls = [self._call((*PLAIN_TASKS, "workflow"), without) for _ in range(self._draw.between(1, 5))]
        when: dict[str, Any] = {event: [*map(program.prepare, callbacks)]}
        batch = self._app.batch(self._name, **when)
        pairs = [(program.task_for(call, batch=batch), call) for call in calls]

        def send_blocking() -> list[AnyHandle]:
            with batch:
                jobs = [task.enqueue(*call.arguments) for task, call in pairs]
            return [*batch.callbacks, *jobs]

        async def send() -> list[AnyHandle]:
            async with batch:
                jobs = [batch.add(program.prepare(calls[0]))]
                jobs += [await task.aenqueue(*call.arguments) for task, call in pairs[1:]]
            return [*batch.callbacks, *jobs]

        await program.enqueue(
            [*callbacks, *calls], partial(run_in_thread, send_blocking) if self._draw.below(2) else send
        )
        await self._pause(300)
        await self._user.use_some(3, "BatchHandle", target=batch)

    async def workflow(self) -> None:
        """Enqueue a durable job. Then send it signals, and perhaps cancel it or run it again."""
        (job,) = await self._enqueue(self._call(DURABLE_TASKS))
        for number in range(self._draw.below(7)):
            await self._pause(200)
            await self._signal(
                job, self._draw.choice((*SIGNALS, *SIGNALS, APPROVAL)), f"{self._name} {number}"
            )
            await audit.read_published(self._program, job)
            await self._program.connection.query("job_blockers", {"job_id": job.id})
        if not self._draw.below(3):
            await self._pause(500)
            await self._user.use("JobHandle.cancel", job)
        elif self._draw.below(2):
            await self._app.aresults([job.id], 1, return_exceptions=True)
            await self._user.use("JobHandle.requeue", job)
            await self._user.use_some(self._draw.below(2), *CHANGES, target=job)

    async def _signal(self, job: AnyHandle, name: str, value: str) -> None:
        era = self._ledger.era
        asked = self._program.timeline.index
        if not self._draw.below(6):
            self._ledger.intents.got_unfit_signal.add(job.id)
            await job.asignal(name, 7)  # The durable task skips this value, which has the wrong type.
            if name != APPROVAL and self._draw.below(3):  # The sender does not correct it.
                return
        key = self._draw.choice((None, value))
        is_stored = await job.asignal(name, value, unique=key)
        if key:
            await job.asignal(name, value, unique=key)
        if is_stored and era == self._ledger.era and job.id in self._program.timeline.workflows:
            signal = SentSignal(name, value, asked, self._program.timeline.index)
            self._program.record(lambda timeline: timeline.workflows[job.id].on_signalled(signal))

    async def unfit_signals(self) -> None:
        """Send a durable job only signals of the wrong type. If that stops it, correct them with
        their own keys, and requeue it."""
        (job,) = await self._enqueue(self._call(("workflow",), SHARED))
        self._intents.got_unfit_signal.add(job.id)
        for name in SIGNALS:
            await job.asignal(name, 7, unique=name)
        await job.asignal(APPROVAL, "approved")
        await self._app.aresults([job.id], 5, return_exceptions=True)
        if await job.astate() != QUARANTINED or not self._intents.is_quiet:
            return
        places = [each.place for each in await job.asteps()]
        skipped = [name for name in SIGNALS if any(has_name(each, RECEIVE_AGAIN + name) for each in places)]
        # A job that undoes its steps refuses signals.
        corrected = [name for name in skipped if await job.asignal(name, f"corrected {name}", unique=name)]
        unread = (await self._program.connection.query("job_signals", {"job_id": job.id})).value["rows"]
        values = [decode_result(each["value"]) for each in unread]
        received = [each.value for each in await job.asteps()]
        for name in corrected:
            problem = f"{job.id} has skipped the signal {name}, and ignores its correction as a duplicate"
            with self._program.process.judging():
                require(f"corrected {name}" in (*values, *received), RECEIVED, problem, job=job.id)
        await self._user.use("JobHandle.requeue", job)

    async def schedule(self) -> None:
        await self._user.use("Schedules.set")
        for _ in range(3):
            await self._pause(500)
            await self._user.use_some(2, "Schedules")
        await check_calendar(self._program, f"schedule-{self._name}-rare", self._draw)

    async def fill(self) -> None:
        await fill(self._program, self._user, self._name, self._draw)

    async def api(self) -> None:
        """Call any operations of the public API, and meanwhile hold locks. Workers empty most lists
        quickly, so some jobs are first put into a queue that they do not serve."""
        if not self._draw.below(3):
            without = {*OPTIONS} - {"tags", "priority", "delay", "tenant", "retry"}
            await self._enqueue(*(self._call(("plain", "workflow"), without, queue=IDLE) for _ in range(3)))
        async with trio.open_nursery() as nursery:
            if not self._draw.below(3):
                nursery.start_soon(_ignoring_errors, self.enqueue)
            for _ in range(self._draw.below(3)):
                user = LockUser(self._program, Stream(self._draw.below(1 << 32), "lock"))
                nursery.start_soon(_ignoring_errors, user.hold)
            await _ignoring_errors(partial(self._user.use_some, API_CALLS, ""))

    # ------------------------------------------------------------------ holding

    def _simple_call(self, options: Collection[str] = (), **fields: Any) -> TaskCall:
        """Return a call that has only these options, so that its job starts at once."""
        call = self._call(("plain",), OPTIONS, **{name: OPTIONS[name](self._draw) for name in options})
        return TaskCall(call.name, call.task, using=call.using, options=call.options, **fields)

    async def lock(self) -> None:
        await LockUser(self._program, self._draw).hold()

    async def free_lock(self) -> None:
        """Hold a lock that nobody else asks for."""
        await LockUser(self._program, self._draw, self._name).hold()

    async def session_lock(self) -> None:
        await LockUser(self._program, self._draw, LOCKS[0]).hold_with_session()

    async def lock_line(self) -> None:
        """Let callers with and without a `ttl` follow each other on one lock, in all four ways."""
        async with trio.open_nursery() as nursery:
            for has_ttl in (True, False, False, True, True, False):
                user = LockUser(self._program, Stream(self._draw.below(1 << 32), "lock"), self._name)
                nursery.start_soon(_ignoring_errors, partial(user.hold_in_line, has_ttl=has_ttl))
                await trio.sleep(0.005)

    async def eventful_lock(self) -> None:
        with self._program.holder.asking(self._name):
            await hold_eventful_lock(self._program, self._name)

    async def storage_lock(self) -> None:
        await hold_storage_lock(self._program, self._draw)

    async def brief_locks(self) -> None:
        await hold_locks_briefly(self._program, self._name, self._draw)

    async def brief_fetches(self) -> None:
        await hold_fetches_briefly(self._program, self._name, self._draw)

    async def shorten_timeouts(self) -> None:
        """Let the calls of a client time out long before its lease, until all faults end."""
        client = self._program.connection
        end = self._program.process.world.case.chaos_ns / SECOND
        if not isinstance(client, Client) or (usual := client.default_timeout) == SHORT_TIMEOUT_SECONDS:
            return
        client.default_timeout = client.driver.default_timeout = SHORT_TIMEOUT_SECONDS
        try:
            await trio.sleep_until(end)
        finally:
            client.default_timeout = client.driver.default_timeout = usual

    async def fetch(self) -> None:
        with self._program.holder.fetching(FETCH_QUEUE):
            await hold_fetched_job(self._program, self._draw)

    async def fetch_line(self) -> None:
        await fetch_in_line(self._program, self._name, self._draw)

    async def renewed_fetch(self) -> None:
        with self._program.holder.fetching(FETCH_QUEUE):
            await hold_renewed_fetch(self._program, self._draw)

    async def work(self) -> None:
        """Enqueue a job that works until it is stopped, or one with any task and options."""
        if self._draw.below(3):
            await self._enqueue(self._simple_call(is_endless=True))
        else:
            call = self._call((*PLAIN_TASKS, "fancy", "workflow"))
            await self._enqueue(replace(call, is_endless=bool(self._draw.below(2))))

    async def timed_work(self) -> None:
        """Enqueue a job that works until it is stopped, and whose timeout is near or far."""
        call = self._call(("plain",), OPTIONS, timeout=self._draw.choice((0.6, 30, 30)))
        await self._enqueue(
            TaskCall(call.name, call.task, using=call.using, options=call.options, is_endless=True)
        )

    async def prefetch(self) -> None:
        """Enqueue short jobs that make workers prefetch, and long ones that then fill the slots."""
        jobs = self._program.process.world.subject.jobs
        assert jobs is not None
        short = [self._simple_call(work_ms=0) for _ in range(6 * jobs.clients)]
        long = [
            self._simple_call(work_ms=self._draw.choice((20, 120)), is_endless=bool(self._draw.below(3)))
            for _ in range(4 * jobs.clients)
        ]
        await self._enqueue(*short, *long)

    async def lend(self) -> None:
        """Enqueue jobs that use up a limit, and then wait for children with the same limit."""
        lengths = (0, self._draw.choice((0, 20)))
        await self._enqueue(
            *(self._simple_call(["concurrency"], waits_for_child=True, work_ms=ms) for ms in lengths)
        )

    async def lend_mutex(self) -> None:
        """Enqueue a job that waits for one or two children with its mutex. With `lend=True`, the
        work after one wait may overlap with the other child, so only a single wait has it."""
        draw = self._draw
        count = self._draw.choice((1, 1, 2))
        waits = (
            ChildWait(
                draw.choice((300, 700, 2_000)),
                *draw.choice(((0.2, 5), (5, 0.1), (5, 0.25), (5, 5))),
                lend=count == 1 and not draw.below(3),
            )
            for _ in range(count)
        )
        await self._enqueue(self._simple_call(["mutex"], waits_for_child=True, waits=tuple(waits)))

    async def revoke(self) -> None:
        """Delete or requeue some of the jobs that workers hold."""
        held = [job.id for job in self._program.timeline.jobs.values() if job.token]
        for job_id in self._draw.sample(held, 3):
            change = self._draw.choice(("JobHandle.delete", "JobHandle.delete", "JobHandle.requeue"))
            await self._user.use(change, self._app.job(job_id), expected=())

    # ------------------------------------------------------------------ changing

    async def change(self) -> None:
        await self._user.use_some(5, *CHANGES)

    async def recall(self) -> None:
        """Requeue jobs that are on disk. All clients do this at once, with the same jobs."""
        for job_id in self._draw.sample(self._program.timeline.calls_on_disk(), 3):
            await self._user.use("JobHandle.requeue", self._app.job(job_id), expected=())
            await self._pause(30)

    async def race_recalls(self) -> None:
        """Requeue a job on disk twice at once: through a member that reads its history slowly, and
        as usual. The job can then run and end before the slow requeue is done."""
        for job_id in self._draw.sample(self._program.timeline.calls_on_disk(), 1):
            self._intents.moved.add(job_id)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(
                    _ignoring_errors, partial(recall_slowly, self._program, job_id, self._draw)
                )
                await trio.sleep(0.1)
                await _ignoring_errors(partial(self._app.job(job_id).arequeue, expected=ENDED))
                await _ignoring_errors(
                    partial(self._enqueue, *(TaskCall(f"{self._name}-{at}", "plain") for at in range(8)))
                )

    async def restart_worker(self) -> None:
        """Shut the worker down or cancel it, while its process and its session live on."""
        self._program.tell("restarts its worker")
        self._program.process.on_disruption(Disruption.SHUT_DOWN)
        self._draw.choice(self._program.worker_scopes).cancel()

    async def stop_worker(self) -> None:
        """End the worker like `restart_worker`, but start the next one only when all faults end."""
        program = self._program
        program.tell("stops its worker")
        program.process.on_disruption(Disruption.NO_WORKER)
        program.next_worker_at = program.process.world.case.chaos_ns / SECOND
        program.worker_scopes[min(1, self._draw.below(4))].cancel()

    async def bulk(self) -> None:
        """Purge a queue and restore its jobs, or requeue all jobs in a final state."""
        if self._draw.below(2):
            queue = self._draw.choice(QUEUES)
            await self._user.use("Queues.purge", name=queue)
            await self._pause(300)
            await self._user.use("Queues.restore", name=queue)
        else:
            state = self._draw.choice((FAILED, QUARANTINED, DELETED, SUCCEEDED)).lower()
            search = search_of([("state", state), *([("tag", TAGS[0])] if state == "succeeded" else [])], 0)
            await bulk.change_step(self._program.connection, ACTOR, changes.REQUEUE, search)

    async def limit(self) -> None:
        """Hold jobs back for a while."""
        await self._user.use_some(2, *UNDONE_BY)

    async def retain(self) -> None:
        """Change the limits of the store or of the history."""
        connection = self._program.connection
        draw = self._draw
        if draw.below(2):  # This rule lasts longer than the run, so it must not remove any job.
            await run(connection, history.set_retention(ACTOR, "queue", "default", keep_ms=HOUR_MS))
        match draw.below(8 if self._program.timeline.on_disk else 5):
            case 0:
                self._intents.brief.add("other")
                await run(connection, history.set_retention(ACTOR, "queue", "other", keep_ms=400))
            case 1 | 3:
                timeline = self._program.timeline
                nearly_full = max(8, len(timeline.jobs) - len(timeline.on_disk) + draw.between(-4, 6))
                limits = {"max_jobs": nearly_full, "piece": draw.choice((2, 500))}
                await run(connection, changes.set_store_limits(ACTOR, limits))
                await read_findings(connection)
                await trio.sleep(draw.between(100, 1_200) / 1000)
                await read_findings(connection)
                await run(connection, changes.set_store_limits(ACTOR, STORE_LIMITS))
            case 2 | 5 | 6 | 7:
                await run(connection, history.set_limits(ACTOR, max_bytes=draw.choice((0, 8_000))))
                await trio.sleep(draw.between(100, 800) / 1000)
                await run(connection, history.set_limits(ACTOR, max_bytes=UNLIMITED_BYTES))
            case _:
                await run(connection, history.set_limits(ACTOR, memory_jobs=draw.choice((0, 2, 10))))

    # ------------------------------------------------------------------ reading

    async def read(self) -> None:
        await self._user.use_some(8, *READS)

    async def search(self) -> None:
        await self._user.use_some(2, "Monitoring.jobs")

    async def storage_api(self) -> None:
        await use_storage_api(self._program, self._name, self._draw.below(1 << 32))

    async def monitor(self) -> None:
        """Send the queries of a dashboard. Those that the App does not offer must only return or
        raise an error of quorker."""
        connection = self._program.connection
        gateway: Any = self._app.gateway()
        await self._user.use_some(10, "Monitoring", "JobHandle.blockers")
        await read_log(connection, 0, 10)
        await read_findings(connection, gateway.clients)
        await run(connection, history.status())
        await read_workers(connection, await read_reports(connection, gateway.clients))
