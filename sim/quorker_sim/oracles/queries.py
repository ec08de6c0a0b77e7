"""Checks that queries, which answer from indexes, agree with a plain scan of the store's records.

A survey asks one member all kinds of queries, with arguments that are drawn from its state. The
reference model checks the records themselves. Collections and the order of queues have no separate
records, so they are compared with the model if the member has applied the same entries.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from fnmatch import fnmatchcase
from functools import cached_property
from math import ceil
from operator import attrgetter
from typing import Final
from zlib import crc32

from quorker_core.jobs.batches.table import JobBatch
from quorker_core.jobs.commands.bounds import JOBS_PER_COMMAND_MAX
from quorker_core.jobs.commands.new_job import PLACEHOLDER_TASK, StartOptions
from quorker_core.jobs.commands.wire_form import to_wire
from quorker_core.jobs.history.failures import is_awaited_failed_batch, is_awaited_failure, stays_in_history
from quorker_core.jobs.options.key_scopes import parts_of
from quorker_core.jobs.records.jobs import Job, could_start_wt
from quorker_core.jobs.records.lifecycle import AWAITING, FINAL, RESTORED
from quorker_core.jobs.schedules.table import RecurringJobs
from quorker_core.jobs.store import JobStore
from quorker_core.packing import Decoded
from quorker_sim.cluster.cases.operations import QUEUES
from quorker_sim.cluster.stories.words import format_record
from quorker_sim.oracles.model.collections import ModelCollections
from quorker_sim.oracles.model.reference_model import ReferenceModel
from quorker_sim.oracles.model.state import ENDED, ModelState
from quorker_sim.stories.events import LOG
from quorker_sim.stories.foreign_text import JOB
from quorker_sim.world.randomness import Stream
from quorker_sim.world.violation import Violation

SURVEY: Final = "survey"
"""A query of this name makes a member check its answers to all kinds of queries (see `Survey`)."""
RIGHT_ANSWERS: Final = "queries match the records"
MISSING: Final = "missing"  # Nothing has this name or id.
STARTED_BY_DELETE: Final = ("deleted", "any")
HALF: Final = 500_000


class Having(dict[str, object]):
    """Stands for any dict that has these fields, and perhaps others."""


def having(record: object, names: str, **more: object) -> Having | None:
    """Return the named attributes of a record as expected fields, or None if there is no record."""
    return None if record is None else Having({name: getattr(record, name) for name in names.split()} | more)


def difference(actual: Decoded, expected: Decoded) -> str:
    """Return where an answer first differs from the expected one, or an empty string."""
    parts: list[tuple[str | int, Decoded, Decoded]]
    if expected.__class__ is Having and issubclass(actual.__class__, dict):
        parts = [(name, actual.get(name, MISSING), value) for name, value in expected.items()]
    elif {actual.__class__, expected.__class__} == {dict} and actual.keys() == expected.keys():
        parts = [(name, actual[name], value) for name, value in expected.items()]
    elif {actual.__class__, expected.__class__} <= {list, tuple} and len(actual) == len(expected):
        parts = [(position, actual[position], value) for position, value in enumerate(expected)]
    else:
        return (
            ""
            if actual == expected
            else f" is {format_record(actual):.300}, but should be {format_record(expected):.300}"
        )
    return next((f"[{name!r}]{found}" for name, *pair in parts if (found := difference(*pair))), "")


def _rules(job: Job) -> StartOptions:
    return job.spec.start or StartOptions()


def _changed_wt(job: Job) -> int:
    return job.current.at_wt if job.current else 0


def _error(job: Job) -> tuple[object, object] | None:
    failures = [dict(each.data) for each in job.states if each.name == "Failed"]
    return (failures[-1].get("error_type", ""), failures[-1].get("message", "")) if failures else None


def _summary(job: Job, **more: object) -> Having | None:
    spec = job.spec
    current = job.current
    return having(
        job, "id created_wt failures deliveries due_wt", task=spec.task, args=spec.args, queue=spec.queue,
        tags=spec.tags, tenant=_rules(job).tenant, state=job.state or None, state_wt=_changed_wt(job),
        reason=current.reason if current else "", data=dict(current.data if current else ()), error=_error(job),
        **more,
    )  # fmt: skip


class Survey:
    """Runs each kind of query on a store, and checks the answers. `checksum` covers all answers,
    for the digest of the run."""

    def __init__(self, store: JobStore, draw: Stream) -> None:
        self.checksum = 0
        self._store = store
        self._draw = draw
        start = draw.choice((0, 0, 1, 3))
        count = draw.choice((1, 2, 3, 20))
        self._page = {"start": start, "count": count}
        self._rows = slice(start, start + count)

    @cached_property
    def _jobs(self) -> list[Job]:
        return sorted(self._store.jobs.values(), key=attrgetter("created"))

    @cached_property
    def _by_change(self) -> list[Job]:
        return sorted(self._jobs, key=attrgetter("order"))

    def check(self, model: ReferenceModel | None) -> None:
        """Raise `Violation` at the first wrong answer."""
        for job in self._some({job.state: job for job in self._some(self._jobs, 50)}.values(), 3):
            self.check_job(job)
            self._lists_with(job)
            self._search_near(job)
            self._figures_near(job)
        for name in ("job", "state", "job_details", "job_parameters", "job_journal", "new_job", "job_steps"):
            self._expect(name, None, job_id=MISSING)
        for part in (
            self._totals,
            self._waiting,
            self._effects_on_waiting,
            self._schedules,
            self._sessions,
            self._locks,
            self._batches,
            self._tenants,
        ):
            part()
        if model is not None and model.state.index == self._store.applied_index:
            self._queue(model.state, self._draw.choice(QUEUES))
            self._limit_keys(model.state)
            self._order_of_changes(model.state)
            self._collections(model.collections, self._draw.choice(("one", "two")))

    def _some[T](self, items: Iterable[T], count: int = 1) -> list[T]:
        return self._draw.sample(list(items), count)

    def _ask(self, query: str, /, **arguments: object) -> Decoded:
        answer = self._store.query(query, arguments)
        self.checksum = crc32(repr(answer).encode(), self.checksum)
        return answer

    def _expect(self, query: str, expected: object, /, **arguments: object) -> Decoded:
        answer = self._ask(query, **arguments)
        self._agree(f"{query}({arguments})", answer, expected)
        return answer

    def _agree(self, what: str, actual: object, expected: object) -> None:
        if found := difference(actual, expected):
            raise Violation(
                RIGHT_ANSWERS,
                f"the store answers a query wrongly: {what}{found}",
                blames=LOG,
                entry=self._store.applied_index,
                job=JOB.findall(f"{what}{found}"),
            )

    def _expect_page(self, query: str, rows: Sequence[object], /, **arguments: object) -> None:
        self._expect(query, rows[self._rows], **self._page, **arguments)

    def _expect_counted_page(self, query: str, rows: Sequence[object], /, **arguments: object) -> None:
        self._expect(query, Having(rows=rows[self._rows], total=len(rows)), **self._page, **arguments)

    def _expect_two_pages(
        self, query: str, oldest_first: Sequence[Job] | Sequence[JobBatch], /, **arguments: object
    ) -> None:
        """Check a page that is requested by its start position, and the next page, which is
        requested by cursor."""
        newest_first = self._draw.chance(HALF)
        count = self._page["count"]
        rows = [Having(id=each.id) for each in oldest_first][:: -1 if newest_first else 1]
        arguments |= {"newest_first": newest_first, **self._page}
        first = self._expect(query, Having(rows=rows[self._rows], total=len(rows)), **arguments)
        self._agree(f"whether {query} has a cursor", first["next"] is not None, len(first["rows"]) == count)
        if first["next"] is not None:
            self._expect(
                query, Having(rows=rows[self._rows.stop :][:count]), after=first["next"], **arguments
            )

    def _expiry(self, lt: int) -> dict[str, int | None]:
        left_ms = lt - self._store.lt
        return {"expires_in_ms": left_ms if lt else None, "expires_wt": self._store.wt + left_ms if lt else 0}

    def _waiting(self) -> None:
        """Check the continuations below the jobs that wait for none, and below all jobs."""
        waiting = [job for job in self._jobs if job.state == AWAITING and not job.is_parked]
        dependent = [job for job in waiting if job.spec.on not in STARTED_BY_DELETE]
        for jobs in ([job for job in self._jobs if job.state != AWAITING], self._jobs):
            ids = [MISSING, *[job.id for job in jobs]][:JOBS_PER_COMMAND_MAX]
            gone = {*ids}
            while more := {job.id for job in dependent if job.spec.parent_id in gone} - gone:
                gone |= more
            rows = [
                (job.id, job.spec.parent_id, job.spec.on in STARTED_BY_DELETE)
                for job in waiting
                if job.spec.parent_id in gone
            ]
            answer = self._ask("waiting_below", job_ids=ids)
            found = [(row["id"], row["parent_id"], row["is_started_by_delete"]) for row in answer]
            self._agree(f"waiting_below({ids})", sorted(found), sorted(rows))

    def _effects_on_waiting(self) -> None:
        """Check that the effects of a delete name each continuation of the selected jobs."""
        ids = [job.id for job in self._jobs if job.state not in FINAL][:JOBS_PER_COMMAND_MAX]
        selected = {*ids}
        rows = [
            (job.id, job.spec.parent_id, "started" if job.spec.on in STARTED_BY_DELETE else "deleted")
            for job in self._jobs
            if job.state == AWAITING and not job.is_parked and job.spec.parent_id in selected
        ]
        found = [
            (row["id"], row["cause_id"], row["effect"])
            for row in self._ask("delete_effects", job_ids=ids or [MISSING])
            if row["cause_id"] in selected and row["effect"] in ("started", "deleted")
        ]
        self._agree(f"delete_effects({ids})", sorted(found), sorted(rows))

    def _unique_keys(self) -> None:
        """Check that a key leads to its holder, and is ambiguous only if it has several."""
        store = self._store
        self._expect("unique_key_holder", None, key=MISSING)
        for name in self._some(store.unique_keys):
            text, _, group = parts_of(name)
            held = [each for each in store.unique_keys.values() if each.key == text]
            ids = [each.job_id for each in held if not 0 < each.expires_lt <= store.lt]
            job = store.jobs.get(store.unique_keys[name].job_id)
            if len(ids) < 2:
                self._expect("unique_key_holder", ids[0] if ids else None, key=text)
                self._expect("unique_key_holders", [None, ids[0] if ids else None], keys=(MISSING, text))
            elif job and job.id in ids and all(each in store.jobs for each in ids):
                tenant = _rules(job).tenant
                if sum(_rules(store.jobs[each]).tenant == tenant for each in ids) == 1:
                    self._expect(
                        "unique_key_holder", job.id, key=text, task=group or job.spec.task, tenant=tenant
                    )

    def _name_of(self, session: int) -> str:
        return self._store.sessions[session].name if session in self._store.sessions else ""

    def _lease(self, token: int) -> Having | None:
        lease = self._store.leases.get(token)
        return lease and having(
            lease, "token job_id queue session since_wt", worker=self._name_of(lease.session)
        )

    def _entry(self, job_id: str, **more: object) -> tuple[str, Having | None]:
        return job_id, having(self._store.jobs.get(job_id), "id", **more)

    # ------------------------------------------------------------------ jobs

    def check_job(self, job: Job) -> None:
        """Check only the queries about this job."""
        store = self._store
        rules = _rules(job)
        parameters = dict(job.parameters)
        line = list(store.ordered_keys.get(rules.key, ()))
        parent = job.spec.parent_id
        is_kept = is_awaited_failure(store, job) or stays_in_history(store, job)
        details = _summary(
            job,
            history=[having(each, "name reason at_wt") for each in reversed(job.states)],
            lease=self._lease(job.token),
            leases=sum(each.job_id == job.id for each in store.leases.values()),
            parent=Having(id=parent) if parent and not job.is_parked else None,
            limit_key=rules.key,
            ordered=rules.ordered,
            behind=line[0] if job.id in line[1:] else "",
            **self._expiry(0 if is_kept else job.expires_lt),
        )
        steps = store.steps.of(job.id)
        self._expect("job_details", details, job_id=job.id)
        self._expect("details_of_jobs", [details], job_ids=[job.id])
        self._expect("job", having(job, "id result", state=job.state or None), job_id=job.id)
        self._expect("state", having(job.current, "name reason at_wt"), job_id=job.id)
        self._expect("new_job", to_wire(job.spec), job_id=job.id)
        self._expect("job_parameters", parameters, job_id=job.id)
        self._expect_counted_page("job_steps", [*map(tuple, steps.records.values())], job_id=job.id)
        signals = [
            {"name": each.name, "value": each.value, "sent_wt": each.sent_wt} for each in steps.mailbox
        ]
        self._expect_counted_page("job_signals", signals, job_id=job.id)
        for name in (*parameters, MISSING):
            self._expect("job_parameter", parameters.get(name), job_id=job.id, name=name)
        reason = job.current.reason if job.current and job.state != "Succeeded" else MISSING
        self._expect(
            "job_results", [None, having(job, "id state result", reason=reason)], job_ids=[MISSING, job.id]
        )
        self._unique_keys()
        can_lend = bool(job.token and store.level >= 6 and (_rules(job).tenant or _rules(job).key))
        # The query says that the job waits for itself. The answer must name no borrower, because a
        # running job never borrows a share of a limit.
        expected = Having(can_lend=can_lend, job_id=None)
        if job.token and store.leases[job.token].lent_to in store.leases:
            expected = Having(can_lend=True, job_id=None, is_lent=True)
        self._expect("borrower", expected, job_id=job.id, token=job.token or 1, awaited_id=job.id)
        self._blockers(job)

    def _blockers(self, job: Job) -> None:
        """Check that `job_blockers` gives a reason why a waiting job has not started, unless
        dispatch still has queues to visit."""
        store = self._store
        is_held = job.token or job.id in store.index.fetched
        if is_held or job.state in ("Succeeded", "Failed", "Deleted"):
            self._expect("job_blockers", [], job_id=job.id)
        elif not store.queues.to_dispatch:
            is_explained = bool(store.query("job_blockers", {"job_id": job.id}))
            self._agree(f"whether job {job.id} has a blocker", is_explained, True)

    def _lists_with(self, job: Job) -> None:
        task = job.spec.task
        state = job.state or MISSING
        tag = (*job.spec.tags, MISSING)[0]
        in_state = [each for each in self._by_change if each.state == state]
        self._expect("state_count", len(in_state), state=state)
        self._expect_two_pages("jobs_by_state", in_state, state=state)
        self._expect_two_pages(
            "jobs_by_task", [each for each in self._jobs if each.spec.task == task], task=task
        )
        self._expect_two_pages("jobs_by_tag", [each for each in self._jobs if tag in each.spec.tags], tag=tag)

    def _conditions_near(self, job: Job) -> dict[str, tuple[object, Callable[[Job], bool]]]:
        """Return search arguments based on `job`. Each maps to its value and to a function that
        says whether a job matches."""
        spec = job.spec
        tag = (*job.spec.tags, MISSING)[0]
        wt = self._draw.choice((job.created_wt, _changed_wt(job)))
        task = self._draw.choice((spec.task, "t*k", "t?ck"))
        states = sorted({job.state or MISSING, "Failed"})
        conditions: dict[str, tuple[object, Callable[[Job], bool]]] = {
            "states": (states, lambda each: each.state in states),
            "task": (task, lambda each: fnmatchcase(each.spec.task, task)),
            "queue": (spec.queue, lambda each: spec.queue in ("", each.spec.queue)),
            "tag": (tag, lambda each: tag in each.spec.tags),
            "error": ("HAPPENS", lambda each: "happens" in str(_error(each))),
            "args_hold": ([spec.args[:5]], lambda each: spec.args[:5] in each.spec.args),
            "created_until": (wt, lambda each: each.created_wt < wt),
            "changed_until": (wt, lambda each: _changed_wt(each) < wt),
        }
        if self._are_times_in_order():
            conditions["created_from"] = wt, lambda each: each.created_wt >= wt
            conditions["changed_from"] = wt, lambda each: _changed_wt(each) >= wt
        return conditions

    def _are_times_in_order(self) -> bool:
        """Return whether no job shows that the wall clock went back. A search stops at the first
        job that is too old, so it can be complete only if the clock never went back."""
        times = [(job.created, job.created_wt) for job in self._jobs]
        times += [(job.order, _changed_wt(job)) for job in self._jobs if job.state]
        return [wt for _, wt in sorted(times)] == sorted(wt for _, wt in times)

    def _search_near(self, job: Job) -> None:
        chosen = dict(self._some(self._conditions_near(job).items(), self._draw.between(1, 3)))
        wanted = {name: value for name, (value, _) in chosen.items()}
        count = self._draw.choice((3, 50))
        examine = self._draw.choice((7, 500))
        pages = [self._ask("search_jobs", count=count, examine=examine, **wanted)]
        while pages[-1]["next"] and len(pages) <= len(self._jobs):
            pages.append(
                self._ask("search_jobs", count=count, examine=examine, after=pages[-1]["next"], **wanted)
            )
        listed = (
            self._jobs if pages[0]["by"] == "created" else [each for each in self._by_change if each.state]
        )
        matches = [each for each in reversed(listed) if all(holds(each) for _, holds in chosen.values())]
        found = [row["id"] for page in pages for row in page["rows"]]
        self._agree(
            f"search_jobs({wanted})", (found, pages[-1]["next"]), ([each.id for each in matches], None)
        )
        self._agree("too long pages of a search", [page for page in pages if len(page["rows"]) > count], [])
        counts = {"state": Counter(each.state for each in matches)}
        self._expect("search_jobs", Having(rows=[], counts=counts), count_by=["state"], **wanted)

    def _figures_near(self, job: Job) -> None:
        newest = [each for each in self._jobs if each.spec.task == job.spec.task]
        data = [dict(each.current.data) for each in newest[-9:] if each.current and each.state == "Succeeded"]
        times = sorted(int(each["duration_ms"] or 0) for each in data if "duration_ms" in each)
        figures = Having(
            total=len(newest),
            states=Counter(each.state for each in newest[-9:] if each.state),
            duration_ms=Having(p50=times[ceil(len(times) / 2) - 1], max=times[-1]) if times else None,
        )
        self._expect("task_figures", figures, task=job.spec.task, sample=9)
        state = job.state or MISSING
        by_time = self._draw.chance(HALF) and self._are_times_in_order()
        above, since_wt = (0, _changed_wt(job)) if by_time else (job.order, 0)
        counts = Counter(
            (_changed_wt(each) // 100 * 100, each.spec.task, each.spec.queue)
            for each in reversed(self._by_change)
            if each.state == state and each.order > above and _changed_wt(each) >= since_wt
            if each.spec.task != PLACEHOLDER_TASK and each.current and each.current.reason != RESTORED
        )
        expected = Having(counts=[(*key, count) for key, count in counts.items()], next=None)
        self._expect("activity", expected, state=state, step_ms=100, above=above, since_wt=since_wt)

    # ------------------------------------------------------------------ the whole store

    def _totals(self) -> None:
        store = self._store
        states = Counter(job.state for job in self._jobs if job.state)
        tasks = Counter(job.spec.task for job in self._jobs)
        counted = {name.lower(): states[name] for name in ("Enqueued", "Processing", "Failed", "Awaiting")}
        servers = len(self._ask("servers")) + sum(bool(each.asked) for each in store.sessions.values())
        self._expect("state_counts", states)
        self._expect("statistics", Having(counted, jobs=len(self._jobs), servers=servers))
        self._expect_page("tasks", [{"task": name, "jobs": tasks[name]} for name in sorted(tasks)])
        self._expect("clock", having(store, "lt wt epoch"))
        self._expect("health", having(store, "applied_index", jobs=len(self._jobs), locks=len(store.locks)))
        self._expect("store_limits", having(store.limits, "max_jobs piece"))
        for label, count in self._ask("history", what="succeeded", unit="hour", count=2):
            self._expect("counter", count, key=f"stats:succeeded:{label}")

    def _schedules(self) -> None:
        due = sorted((job for job in self._by_change if job.due_wt), key=attrgetter("due_wt"))
        self._expect("scheduled_count", len(due))
        self._expect_page("scheduled_jobs", [self._entry(job.id, due_wt=job.due_wt) for job in due])
        self._expect_page("retry_jobs", [Having(id=job.id) for job in due if job.failures])
        recurring = self._store.recurring
        self._digest_of_schedules()
        for name in ("tick", "tock"):
            self._expect(
                "recurring:get", having(recurring.get(name), "id cron every_ms fired paused"), id=name
            )
            self._expect(
                "recurring:list", [Having(id=each) for each in sorted(recurring) if each > name], after=name
            )

    def _digest_of_schedules(self) -> None:
        """Check that the digest depends on the present revisions, and not on earlier ones."""
        same = RecurringJobs()
        for entry in reversed(self._store.recurring.values()):
            same.put(entry)
        digest = self._expect("recurring:digest", same.digest)
        for entry in [*same.values()][:1]:
            same.put(entry._replace(revision=entry.revision + 1))
            self._agree("whether a new revision changes recurring:digest", same.digest != digest, True)

    def _sessions(self) -> None:
        sessions = self._store.sessions
        paused = self._store.paused_workers
        rows = {
            each.id: having(
                each, "id name queues tasks busy", slots=each.asked, pause=having(paused.get(each.name), "reason"),
                weights=each.shares.weights if each.shares else {},
                slots_by_queue=each.shares.slots if each.shares else {},
            )
            for each in sessions.values()
        }  # fmt: skip
        self._expect_page("sessions", [rows[each] for each in sorted(rows)])
        for session in (*self._some(rows), 1):
            self._expect("session", rows.get(session), session=session)
        served = {
            queue
            for each in sessions.values()
            if each.asked and "report" in each.tasks
            for queue in each.queues
        }
        for queue in (QUEUES[0], MISSING):
            self._expect("has_task", queue in served, task="report", queue=queue)

    def _locks(self) -> None:
        locks = self._store.locks
        self._expect_page("locks", [Having(resource=name) for name in locks])
        self._expect("lock", None, resource=MISSING)
        self._expect("lock_ticket", {"token": 0, "waiting": False}, resource=MISSING, ticket=1)
        for name, lock in locks.items():
            more = {
                "worker": self._name_of(lock.session),
                "waiting": len(lock.waiters),
                **self._expiry(lock.expires_lt),
            }
            self._expect("lock", having(lock, "token owner session", **more), resource=name)
            self._expect(
                "lock_ticket", {"token": lock.token, "waiting": False}, resource=name, ticket=lock.ticket
            )
            for ticket in lock.waiters:
                self._expect("lock_ticket", {"token": 0, "waiting": True}, resource=name, ticket=ticket)

    def _batches(self) -> None:
        store = self._store
        self._expect_two_pages("batches", sorted(store.batches.values(), key=attrgetter("created")))
        self._expect("batch", None, batch_id=MISSING)
        for batch in self._some(store.batches.values()):
            members = [job for job in self._jobs if job.spec.batch_id == batch.id]
            callbacks = [
                having(store.jobs.get(each), "id state") or Having(state=None) for each in batch.callbacks
            ]
            is_kept = is_awaited_failed_batch(store, batch)
            left_ms = self._expiry(0 if is_kept else batch.expires_lt)["expires_in_ms"]
            expected = having(batch, "id state total pending", callbacks=callbacks, expires_in_ms=left_ms)
            self._expect("batch", expected, batch_id=batch.id)
            self._expect_two_pages("jobs_by_batch", members, batch_id=batch.id)
            ids = [job.id for job in members] + [each for each in batch.callbacks if each in store.jobs]
            graph = self._ask("batch_graph", batch_id=batch.id)
            self._agree(f"batch_graph({batch.id})", [row["id"] for row in graph if row["id"] in ids], ids)

    def _tenants(self) -> None:
        store = self._store
        page = self._ask("tenants", count=100)["rows"]
        for name in sorted({*(_rules(job).tenant for job in self._jobs), MISSING} - {""}):
            jobs = [job for job in self._by_change if _rules(job).tenant == name and job.state not in ENDED]
            expected = Having(
                unfinished=len(jobs),
                waiting=sum(not job.deliveries for job in jobs),
                running=sum(lease.tenant == name for lease in store.leases.values()),
                waiting_since_wt=next((could_start_wt(job) for job in jobs if job.state == "Enqueued"), 0),
                rule=having(store.run_rules.get(("tenant", name)), "weight concurrency waiting_max"),
            )
            row = self._expect("tenant", expected, name=name)
            self._agree(f"whether tenants() lacks {name}", bool(jobs) and row not in page, False)
            self._expect("rule", Having(is_used=bool(jobs), rule=expected["rule"]), kind="tenant", name=name)
        if ("tenant", "") not in store.run_rules.sweeps:  # This list follows a rule for all in pieces.
            at_quota = [row for row in page if 0 < row["waiting_max"] <= row["waiting"]]
            self._expect_counted_page("tenants", at_quota, at_quota=True)
        kind = self._draw.choice(("tenant", "limit"))
        paused = self._draw.chance(HALF)
        names = sorted(
            name for (of, name), rule in store.run_rules.items() if of == kind and rule.paused >= paused
        )
        self._expect_counted_page("rules", [Having(name=name) for name in names], kind=kind, paused=paused)
        held = [
            Having(key=key, job_id=job_id, waiting=len(line) - 1)
            for key, line in sorted(store.ordered_keys.items())
            for job_id in sorted(line)
            if store.jobs[job_id].state in ENDED
        ]
        self._expect_counted_page("held_keys", held)

    # ------------------------------------------------------------------ compared with the model

    def _queue(self, state: ModelState, queue: str) -> None:
        store = self._store
        waiting = [job_id for _, _, job_id in state.queues.get(queue, ())]
        leases = [each for each in store.leases.values() if each.queue == queue]
        self._expect("queue_counts", (len(waiting), len(leases)), queue=queue)
        self._expect_page("enqueued_jobs", [*map(self._entry, waiting)], queue=queue)
        self._expect_page(
            "fetched_jobs",
            [self._entry(each.job_id, lease=self._lease(each.token)) for each in leases],
            queue=queue,
        )
        unlimited = any(not (rules.key or rules.tenant) for rules in map(state.start_options_of, waiting))
        if unlimited or not waiting:
            self._expect("has_waiting", unlimited and queue not in state.paused, queues=[MISSING, queue])
        rows = [
            Having(name=name, length=len(state.queues.get(name, ())), paused=name in state.paused)
            for name in sorted(store.queues)
        ]
        self._expect_page("queues", rows)

    def _order_of_changes(self, state: ModelState) -> None:
        for name in self._some(sorted({job.state for job in self._jobs} - {""})):
            there = sorted((job.entered, job.id) for job in state.jobs.values() if job.state == name)
            rows = [Having(id=job_id) for _, job_id in there]
            self._expect("jobs_by_state", Having(rows=rows), state=name, newest_first=False, count=len(rows))

    def _limit_keys(self, state: ModelState) -> None:
        queued = [job_id for entries in state.queues.values() for _, _, job_id in entries]
        keys = [row["key"] for row in self._ask("limits", count=100)]
        self._expect_page("limit_rules", [Having(key=key) for key in keys])
        self._expect("limit", None, key=MISSING)
        for key in self._some(keys, 2):
            waiting = sorted(job_id for job_id in queued if state.start_options_of(job_id).key == key)
            holders = [each.job_id for each in self._store.leases.values() if each.limit_key == key]
            self._expect("limit", Having(holders=len(holders), waiting=len(waiting)), key=key)
            self._expect("rule", Having(is_used=True), kind="limit", name=key.partition("/")[0])
            running = [Having(id=job_id) for job_id in holders if job_id in state.jobs]
            listed = self._expect("limit_jobs", Having(running=running), key=key, count=1000)["waiting"]
            self._agree(f"waiting of limit_jobs({key})", sorted(row["id"] for row in listed), waiting)

    def _collections(self, model: ModelCollections, key: str) -> None:
        scores = model.sets.get(key, {})
        items = model.lists.get(key, [])
        fields = model.hashes.get(key)
        values = sorted(scores, key=lambda value: (scores[value], value))
        ranks = {"first": self._rows.start, "last": self._rows.stop - 1}
        self._expect("set_items", values, key=key)
        self._expect("set_range", values[self._rows], key=key, **ranks)
        self._expect("set_scores", [(each, scores[each]) for each in values[self._rows]], key=key, **ranks)
        self._expect(
            "set_lowest", [each for each in values if scores[each] == 1], key=key, low=1.0, high=1.0, limit=9
        )
        self._expect("set_count", len(values), key=key)
        self._expect("set_count_limited", min(2, len(values)), keys=[MISSING, key], limit=2)
        self._expect("set_contains", "a" in values, key=key, value="a")
        self._expect("list_items", items, key=key)
        self._expect("list_range", items[self._rows], key=key, **ranks)
        self._expect("list_count", len(items), key=key)
        self._expect("hash_entries", fields, key=key)
        self._expect("many_hash_entries", [None, fields], keys=[MISSING, key])
        self._expect("hash_value", (fields or {}).get("a"), key=key, field="a")
        self._expect("hash_count", len(fields or ()), key=key)
        for kind, name in (("sets", "set"), ("lists", "list"), ("hashes", "hash"), ("counters", "counter")):
            expires = model.expiries.get((kind, key))
            self._expect(f"{name}_ttl", -1 if expires is None else expires - model.lt, key=key)
