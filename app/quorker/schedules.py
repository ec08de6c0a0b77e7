"""`app.schedules` lists and changes recurring jobs while the cluster runs.

`declared_schedules.py` stores the recurring jobs that code declares.
"""

import builtins
from datetime import datetime
from typing import Final, TypeAlias, Unpack

from quorker.client.audit import audited_by_app
from quorker.client.gateway import QueryRequest, SubmitOne
from quorker.client.operations import PAGE_ROWS, Operation, read_anywhere, run_async, run_sync
from quorker.errors import RecurringNotFound
from quorker.jobs import AnyHandle, Callback, JobHandle, call_of
from quorker.options import known_options
from quorker.recurring import (
    RecurringJob,
    TimingOptions,
    checked_id,
    coming_slots,
    definition,
    read_timing,
    recurring_job,
)
from quorker.tasks import AppHost
from quorker.values.checks import checked_option, reason_and_author
from quorker_core.errors import InvalidInput, Rejected
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.catalogue import EnqueueJobs
from quorker_core.jobs.queries.rows import RecurringRow
from quorker_core.jobs.schedules.commands import (
    RECURRING_HEADER,
    PauseRecurring,
    RemoveRecurring,
    SetRecurring,
    TriggerRecurring,
    dates_of,
)
from quorker_core.packing import Decoded
from quorker_transport.clock import wall_ms
from quorker_transport.connection import Consistency
lazy from quorker_core.jobs.schedules.queries import recurring_row
lazy from quorker_core.jobs.schedules.table import Recurring

Change: TypeAlias = PauseRecurring | TriggerRecurring

NEXT_SLOTS: Final = 5
_SLOTS: Final = bounds.whole("slots", 1, 10_000)


class Schedules:
    """Lists and changes the recurring jobs of the cluster. Methods that begin with `a` are for
    async code.

    All but `set`, `remove` and `list` raise `RecurringNotFound` for an id that the cluster does not
    know.

    `get` and `next` never store anything. If a recurring job was removed but your code still
    declares it, `trigger` enqueues one job, and `pause` or `resume` stores it again.
    """

    def __init__(self, host: AppHost) -> None:
        self._host = host

    def set(
        self,
        recurring_id: str,
        call: Callback[object],
        *,
        cron: str | None = None,
        **timing: Unpack[TimingOptions],
    ) -> bool:
        """Create a recurring job, or change its definition:
        `set("nightly", report.call(7), cron="0 3 * * *", tz="Europe/Berlin")`.

        Give either `cron` or `every`. Returns whether the definition changed. The next due time
        stays if only the call changes. A paused job stays paused. Raises `InvalidInput`.

        If more than the call changes, the schedule continues with its first due time after the
        current time. An interval starts anew only if you change `every` or `start_date`.

        Args:
            recurring_id: The id of the recurring job.
            call: What to enqueue: a `task.call(...)`, or a task that needs no arguments.
            cron: A cron expression, as for `App.recurring`.
        """
        change = self._set("set", recurring_id, call, cron, timing)
        return run_sync(self._host, "app.schedules.aset(...)", change)

    async def aset(
        self,
        recurring_id: str,
        call: Callback[object],
        *,
        cron: str | None = None,
        **timing: Unpack[TimingOptions],
    ) -> bool:
        """Like `set`, for async code."""
        return await run_async(self._host, self._set("aset", recurring_id, call, cron, timing))

    def remove(self, recurring_id: str) -> bool:
        """Remove a recurring job, and return whether it existed. Jobs that it has created stay.

        A recurring job that code declares comes back when a member or worker with that code starts.
        """
        return run_sync(self._host, "app.schedules.aremove(...)", self._remove(recurring_id))

    async def aremove(self, recurring_id: str) -> bool:
        """Like `remove`, for async code."""
        return await run_async(self._host, self._remove(recurring_id))

    def trigger(self, recurring_id: str) -> AnyHandle:
        """Enqueue one job of a recurring job now, even while it is paused. Its next due time does
        not change."""
        return run_sync(self._host, "app.schedules.atrigger(...)", self._trigger(recurring_id))

    async def atrigger(self, recurring_id: str) -> AnyHandle:
        """Like `trigger`, for async code."""
        return await run_async(self._host, self._trigger(recurring_id))

    def pause(self, recurring_id: str, *, reason: str = "", author: str | None = None) -> bool:
        """Pause a recurring job, so that it skips its due times until it is resumed.

        Returns whether it was running. If it was paused, this replaces its reason and author.

        Args:
            recurring_id: The id of the recurring job.
            reason: Why it is paused. The dashboard and the commands show this text.
            author: Who paused it. The default is USER@HOST.
        """
        return run_sync(self._host, "app.schedules.apause(...)", self._pause(recurring_id, reason, author))

    async def apause(self, recurring_id: str, *, reason: str = "", author: str | None = None) -> bool:
        """Like `pause`, for async code."""
        return await run_async(self._host, self._pause(recurring_id, reason, author))

    def resume(self, recurring_id: str) -> bool:
        """Let a recurring job fire again from its next due time on. Returns whether it was
        paused."""
        return run_sync(self._host, "app.schedules.aresume(...)", self._resume(recurring_id))

    async def aresume(self, recurring_id: str) -> bool:
        """Like `resume`, for async code."""
        return await run_async(self._host, self._resume(recurring_id))

    def get(self, recurring_id: str) -> RecurringJob:
        """Return the recurring job as the cluster stores it."""
        return recurring_job(run_sync(self._host, "app.schedules.aget(...)", self._read(recurring_id)))

    async def aget(self, recurring_id: str) -> RecurringJob:
        """Like `get`, for async code."""
        return recurring_job(await run_async(self._host, self._read(recurring_id)))

    def list(self) -> builtins.list[RecurringJob]:
        """Return all recurring jobs, by id."""
        return [recurring_job(row) for row in run_sync(self._host, "app.schedules.alist()", list_recurring())]

    async def alist(self) -> builtins.list[RecurringJob]:
        """Like `list`, for async code."""
        return [recurring_job(row) for row in await run_async(self._host, list_recurring())]

    def next(self, recurring_id: str, count: int = NEXT_SLOTS) -> builtins.list[datetime]:
        """Return the next due times (slots) of a recurring job, in the time zone of its cron
        expression. There are none while it is paused or after its end date."""
        checked_option("count", count, _SLOTS)
        row = run_sync(self._host, "app.schedules.anext(...)", self._read(recurring_id))
        return coming_slots(row, count, wall_ms())

    async def anext(self, recurring_id: str, count: int = NEXT_SLOTS) -> builtins.list[datetime]:
        """Like `next`, for async code."""
        checked_option("count", count, _SLOTS)
        return coming_slots(await run_async(self._host, self._read(recurring_id)), count, wall_ms())

    def _set(
        self, method: str, recurring_id: str, given: Callback[object], cron: str | None, timing: TimingOptions
    ) -> Operation[bool]:
        options = known_options(f"Schedules.{method}", timing, TimingOptions)
        call = call_of(given, self._host)
        if call.parent is not None:
            raise InvalidInput(
                f"recurring job {recurring_id!r}: its call waits for another one, which is no job"
            )
        command = definition(checked_id(recurring_id), call.job, read_timing(cron, **options))
        return _audited("Set", recurring_id, store_recurring(command))

    def _remove(self, recurring_id: str) -> Operation[bool]:
        return _audited("Remove", recurring_id, _submit(RemoveRecurring(checked_id(recurring_id))))

    def _trigger(self, recurring_id: str) -> Operation[AnyHandle]:
        job_id = yield from self._change("Trigger", TriggerRecurring(checked_id(recurring_id)))
        return JobHandle(job_id, self._host)

    def _pause(self, recurring_id: str, reason: str, author: str | None) -> Operation[bool]:
        pause = PauseRecurring(checked_id(recurring_id), True, *reason_and_author(reason, author))
        return self._change("Pause", pause)

    def _resume(self, recurring_id: str) -> Operation[bool]:
        return self._change("Resume", PauseRecurring(checked_id(recurring_id), False))

    def _change(self, verb: str, command: Change) -> Operation[Decoded]:
        return _audited(verb, command.recurring_id, change_recurring(command, self._host))

    def _read(self, recurring_id: str) -> Operation[RecurringRow]:
        return read_recurring(checked_id(recurring_id), self._host)


# ---------------------------------------- requests to the store


def _audited(verb: str, recurring_id: str, change: Operation[Decoded]) -> Operation[Decoded]:
    return audited_by_app(change, f"{verb}: recurring job {recurring_id}")


def _submit(command: RemoveRecurring) -> Operation[bool]:
    return bool((yield SubmitOne(command)))


def store_recurring(command: SetRecurring) -> Operation[bool]:
    """Store a definition, and return whether it changed. Raises `Rejected`."""
    return bool((yield SubmitOne(command)))


def change_recurring(command: Change, app: AppHost) -> Operation[Decoded]:
    """Apply a command to a recurring job, and return the store's reply. Raises `RecurringNotFound`.

    If the app declares a recurring job that the cluster lacks, it is stored first. A trigger asks
    for only one job, so it does not start a schedule that this process would not store anyway.
    """
    is_pending = _is_about_to_store(app, command.recurring_id)
    try:
        return (yield SubmitOne(command))
    except Rejected as refused:
        if refused.reason != "not_found":
            raise
    if command.recurring_id not in app.declared:
        raise not_found(command.recurring_id)
    declared = app.declared[command.recurring_id].command
    if isinstance(command, TriggerRecurring) and not is_pending:
        headers = (*declared.job.headers, (RECURRING_HEADER, command.recurring_id))
        return (yield SubmitOne(EnqueueJobs((declared.job._replace(headers=headers),))))[0]
    yield from store_recurring(declared)
    return (yield SubmitOne(command))


def read_recurring(recurring_id: str, app: AppHost) -> Operation[RecurringRow]:
    """Return the row of a recurring job. A member or worker that has just started may not have
    stored it yet, because that needs a leader. The row then describes the declaration."""
    is_pending = _is_about_to_store(app, recurring_id)  # This may change during the query.
    row = yield from find_recurring(recurring_id)
    if row is None and not is_pending:
        raise not_found(recurring_id)
    return row or _declared_row(app.declared[recurring_id].command)


def _is_about_to_store(app: AppHost, recurring_id: str) -> bool:
    stored = app.stored_schedules
    return stored is not None and recurring_id in app.declared and recurring_id not in stored


def _declared_row(command: SetRecurring) -> RecurringRow:
    now_wt = wall_ms()
    (start_wt, end_wt) = dates_of(command)
    timing = command.cron, command.zone, command.every_ms, command.misfire, command.grace_ms
    entry = Recurring(command.recurring_id, command.job, *timing, start_wt=start_wt, end_wt=end_wt)
    return recurring_row(entry._replace(created_wt=now_wt, anchor_wt=start_wt or now_wt))


def find_recurring(recurring_id: str) -> Operation[RecurringRow | None]:
    """Return the store's row for the recurring job with this id, or None if there is none."""
    reply = yield from read_anywhere("recurring:get", {"id": recurring_id})
    return None if reply is None else RecurringRow.of(reply)


def list_recurring(consistency: Consistency = "local") -> Operation[list[RecurringRow]]:
    """Return the rows of all recurring jobs, sorted by id."""
    rows: list[RecurringRow] = []
    while True:
        args = {"after": rows[-1].id if rows else "", "limit": PAGE_ROWS}
        page = yield QueryRequest("recurring:list", args, consistency)
        rows += map(RecurringRow.of, page)
        if len(page) < PAGE_ROWS:
            return rows


def not_found(recurring_id: str) -> RecurringNotFound:
    return RecurringNotFound(f"no recurring job {recurring_id} in this cluster: `quorker cron ls` lists them")
