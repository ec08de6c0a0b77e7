"""Recurring jobs of an app: declared in code, changed at run time, on a manual clock."""

import logging
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext
from datetime import UTC, datetime, timedelta
from typing import Any
from zoneinfo import ZoneInfo

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from quorker import App, BlockingCall, OpenConnection, RecurringNotFound, current_job
from quorker.admin.declared_schedules import CHECK_SECONDS, Declarer, declaring
from quorker.client.operations import PAGE_ROWS
from quorker_core.errors import ConfigurationError, InvalidInput, NotApplied, Rejected
from quorker_core.jobs.commands.catalogue import Command, NewJob
from quorker_core.jobs.schedules.commands import SetRecurring
from quorker_transport.connection import Connection
from quorker_transport.member.memory import FIRST_WT, MemoryConnection, MemoryStore

pytestmark = pytest.mark.slow

Serve = Callable[..., AbstractAsyncContextManager[OpenConnection]]
BERLIN = ZoneInfo("Europe/Berlin")
HOUR_MS = 3_600_000
Seen = list[tuple[str | None, datetime | None]]


def note_in(app: App) -> tuple[Any, Seen]:
    """A task that records its recurring job and slot."""
    seen: Seen = []

    @app.task
    async def note() -> None:
        seen.append((current_job.recurring_id, current_job.slot))

    return note, seen


async def pass_time(memory: MemoryStore, ms: int) -> None:
    """Advance the clock and run all due jobs."""
    memory.advance(ms)
    await wait_all_tasks_blocked()


def at(hour: int, minute: int = 0, *, day: int = 1) -> datetime:
    """A time on the store's first day."""
    return datetime(2026, 1, day, hour, minute, tzinfo=UTC)


# ------------------------------------------------------------------ declarations


def test_clock_of_the_test_store_starts_at_midnight() -> None:
    assert datetime.fromtimestamp(FIRST_WT / 1000, UTC) == at(0)


def test_recurring_decorator_registers_a_function_as_a_task_with_a_schedule(app: App) -> None:
    @app.recurring(
        "0 3 * * *", tz="Europe/Berlin", queue="reports", timeout=9, tags=["night"], unique="nightly"
    )
    def nightly() -> int:
        return 7

    assert nightly() == 7
    assert (app.tasks["nightly"], nightly.options.queue, nightly.options.timeout_ms) == (
        nightly,
        "reports",
        9000,
    )
    assert (nightly.options.tags, nightly.options.unique_key) == ((), "")
    command = app.declared["nightly"].command
    assert (command.recurring_id, command.cron, command.zone) == ("nightly", "0 3 * * *", "Europe/Berlin")
    assert (command.every_ms, command.misfire, command.grace_ms) == (0, "once", 60_000)
    assert (command.job.task, command.job.queue, command.job.timeout_ms) == ("nightly", "reports", 9000)
    assert (command.job.tags, command.job.unique_key) == (("night",), "nightly")
    assert command.job.headers == (("quorker-unique-group", "nightly"), ("quorker-managed", "test"))


def test_one_task_can_have_several_schedules(app: App) -> None:
    @app.recurring("@daily", id="report-eu", args=["eu"], queue="slow")
    @app.recurring(
        every=timedelta(minutes=5),
        id="report-us",
        args=["us"],
        kwargs={"full": True},
        misfire="skip",
        grace=9,
    )
    @app.task(queue="reports")
    async def report(region: str, *, full: bool = False) -> str:
        return region

    assert app.tasks["report"] is report
    assert report.options.queue == "reports"
    eu, us = app.declared["report-eu"].command, app.declared["report-us"].command
    assert (eu.cron, eu.every_ms, eu.job.queue) == ("@daily", 0, "slow")
    assert (us.cron, us.every_ms, us.misfire, us.grace_ms, us.job.queue) == (
        "",
        300_000,
        "skip",
        9_000,
        "reports",
    )
    assert eu.job.args == report.new_job("eu").args
    assert us.job.args == report.new_job("us", full=True).args


WRONG: Sequence[tuple[tuple[Any, ...], dict[str, Any], str]] = (
    (("61 3 * * *",), {}, r"cron '61 3 \* \* \*': .*minute.*; write minute, hour, day of month"),
    (("0 3 * *",), {}, r"cron '0 3 \* \*': .*fields"),
    (("0 0 30 2 *",), {}, r"cron '0 0 30 2 \*': .*day-of-month"),
    (("@nightly",), {}, r"cron '@nightly': the macros are @yearly"),
    (("0 3 * * *",), {"tz": "Europe/Berlln"}, r"zone 'Europe/Berlln': not known on this machine; use a name"),
    ((), {}, r"give either a cron expression .* or every="),
    (("@daily",), {"every": 3}, r"give either a cron expression .* or every="),
    ((), {"every": 0}, r"every=0: give at least 0.01 seconds"),
    ((), {"every": -1}, r"every"),
    ((), {"every": 3, "tz": "UTC"}, r"tz='UTC' belongs to a cron expression"),
    (("@daily",), {"misfire": "never"}, r"misfire='never': write one of once, all, skip"),
    (("@daily",), {"grace": 3}, r"grace=3 needs misfire=\"skip\""),
    (("@daily",), {"queue": "Ä"}, r"queue='Ä'"),
    ((len,), {}, r"<built-in function len>.*write text, as in \"0 3 \* \* \*\""),
)


@pytest.mark.parametrize(("given", "named", "why"), WRONG)
def test_bad_declarations_are_refused(
    app: App, given: tuple[Any, ...], named: dict[str, Any], why: str
) -> None:
    with pytest.raises(InvalidInput, match=why):
        app.recurring(*given, **named)


def test_recurring_decorator_refuses_missing_arguments_an_invalid_id_and_a_new_task_name(app: App) -> None:
    def report(region: str) -> None: ...

    with pytest.raises(InvalidInput, match="missing a required argument: 'region'"):
        app.recurring("@daily")(report)
    with pytest.raises(InvalidInput, match=r"recurring id='night shift'.*1 to 200 characters"):
        app.recurring("@daily", id="night shift", args=["eu"])(report)
    with pytest.raises(ConfigurationError, match=r"give name=, runs_in= and hide= to @app\.task"):
        app.recurring("@daily", name="other", args=["eu"])(app.task(report))
    assert dict(app.declared) == {}


def test_recurring_id_can_be_declared_again_only_by_a_reloaded_module(app: App) -> None:
    def load() -> Any:
        def nightly() -> None: ...

        return nightly

    app.recurring("@daily")(load())
    app.recurring("@hourly")(load())
    assert app.declared["nightly"].command.cron == "@hourly"
    with pytest.raises(
        ConfigurationError, match=r"two recurring jobs are called 'nightly': .*; give one of them .*id="
    ):
        app.recurring("@daily")(app.tasks["nightly"])


def test_reserved_headers_are_refused(app: App) -> None:
    with pytest.raises(InvalidInput, match=r"'quorker-slot' is reserved for quorker"):
        app.recurring("@daily", headers={"quorker-slot": "1"})


def test_recurring_job_has_a_lower_limit_on_the_number_of_headers(app: App) -> None:
    def nightly() -> None: ...

    with pytest.raises(InvalidInput, match="headers"):
        app.recurring("@daily", headers={str(number): "" for number in range(30)})(nightly)


# ------------------------------------------------------------------ slots


@pytest.mark.trio
async def test_declared_recurring_job_runs_at_its_scheduled_times(
    app: App, memory: MemoryStore, serve: Serve
) -> None:
    note, seen = note_in(app)
    app.recurring("0 3 * * *", tz="Europe/Berlin")(note)
    async with serve(app) as attached, declaring(app, attached.connection):
        await wait_all_tasks_blocked()
        await pass_time(memory, 50 * HOUR_MS)
    assert {each for each, _ in seen} == {"note"}
    assert sorted(slot for _, slot in seen if slot) == [at(2), at(2, day=2), at(2, day=3)]


@pytest.mark.trio
async def test_task_in_a_worker_process_can_read_the_scheduled_time_of_its_recurring_job(
    app: App, memory: MemoryStore, serve: Serve, sync_functions: Any
) -> None:
    app.recurring(every=60, headers={"tenant": "7"})(sync_functions.which_slot)
    async with serve(app) as attached, declaring(app, attached.connection):
        await wait_all_tasks_blocked()
        memory.advance(60_000)
        job = app.job(str((await app.schedules.aget("which_slot")).last_job))
        assert await job.aresult() == ["which_slot", at(0, 1).isoformat(), {"tenant": "7"}]
        job = await app.schedules.atrigger("which_slot")
        assert await job.aresult() == ["which_slot", None, {"tenant": "7"}]


@pytest.mark.trio
async def test_current_job_slot_is_none_for_a_job_that_is_not_recurring(app: App, serve: Serve) -> None:
    note, seen = note_in(app)
    async with serve(app):
        await (await note.aenqueue()).aresult()
    assert seen == [(None, None)]


@pytest.mark.trio
async def test_scheduled_run_is_skipped_while_the_previous_job_holds_the_unique_key(
    app: App, memory: MemoryStore, serve: Serve
) -> None:
    """The unique key allows one unfinished job at a time."""
    may_end = trio.Event()
    slots: list[datetime | None] = []

    @app.recurring(every=60, unique="one at a time")
    async def slow() -> None:
        slots.append(current_job.slot)
        await may_end.wait()

    async with serve(app) as attached, declaring(app, attached.connection):
        await wait_all_tasks_blocked()
        await pass_time(memory, 150_000)
        may_end.set()
        await wait_all_tasks_blocked()
        await pass_time(memory, 60_000)
        assert (await app.schedules.aget("slow")).fired == 2
    assert slots == [at(0, 1), at(0, 3)]


# ------------------------------------------------------------------ declarations of several
# processes


async def declare(app: App, connection: Connection) -> None:
    async with declaring(app, connection):
        await wait_all_tasks_blocked()


@pytest.mark.trio
async def test_declaring_the_same_recurring_job_again_changes_nothing(
    memory: MemoryStore, serve: Serve
) -> None:
    one, two = App("shop"), App("shop")
    for each in (one, two):
        each.recurring(every=60, id="tick")(note_in(each)[0])
    connection = memory.connect()
    await declare(one, connection)
    memory.advance(30_000)
    planned = (await connection.query("recurring:get", {"id": "tick"})).value
    await declare(two, memory.connect())
    assert (await connection.query("recurring:get", {"id": "tick"})).value == planned


@pytest.mark.trio
async def test_declaration_replaces_runtime_edits_but_keeps_a_pause(
    app: App, memory: MemoryStore, serve: Serve
) -> None:
    note, _ = note_in(app)
    app.recurring("@daily", id="tick")(note)
    async with serve(app) as attached:
        await declare(app, attached.connection)
        assert await app.schedules.aset("tick", note.call(), cron="@hourly") is True
        assert await app.schedules.apause("tick", reason="moved") is True
        edited = await app.schedules.aget("tick")
        assert (edited.cron, edited.managed_by) == ("@hourly", "")
        await declare(app, attached.connection)
        again = await app.schedules.aget("tick")
        assert (again.cron, again.managed_by, again.is_paused, again.reason) == (
            "@daily",
            "test",
            True,
            "moved",
        )


@pytest.mark.trio
async def test_recurring_job_whose_task_was_deleted_too_is_reported_and_kept(
    memory: MemoryStore, caplog: pytest.LogCaptureFixture
) -> None:
    older, newer, other = App("shop"), App("shop"), App("other")
    older.recurring("@daily", id="old")(older.task(name="deleted")(lambda: None))
    older.recurring("@daily", id="kept")(note_in(older)[0])
    newer.recurring("@daily", id="kept")(note_in(newer)[0])
    other.recurring("@daily", id="theirs")(note_in(other)[0])
    connection = memory.connect()
    with caplog.at_level(logging.WARNING):
        await declare(older, connection)
        await declare(other, connection)
        await declare(App("shop"), connection)  # like a member that runs without any tasks
        assert caplog.messages == []
        await declare(newer, connection)
    (message,) = caplog.messages
    assert "recurring job old is no longer declared by app shop" in message
    assert "`quorker cron prune`" in message
    rows = (await connection.query("recurring:list", {})).value
    assert [row["id"] for row in rows] == ["kept", "old", "theirs"]


class Moody(MemoryConnection):
    """Raises the given errors for the first declarations."""

    def __init__(self, memory: MemoryStore, name: str, refusals: list[Exception]) -> None:
        super().__init__(memory, name, 24 * HOUR_MS)
        self._refusals = refusals

    async def submit(self, command: Command, *, timeout: float | None = None) -> Any:
        await trio.lowlevel.checkpoint()
        if self._refusals and isinstance(command, SetRecurring):
            raise self._refusals.pop()
        return await super().submit(command, timeout=timeout)


@pytest.mark.trio
async def test_declaring_a_recurring_job_is_retried_until_there_is_a_leader(
    app: App, memory: MemoryStore, autojump_clock: trio.testing.MockClock
) -> None:
    app.recurring("@daily", id="tick")(note_in(app)[0])
    connection = Moody(memory, "test", [NotApplied("nobody leads")] * 5)
    async with declaring(app, connection):
        await trio.sleep(60)
    assert (await connection.query("recurring:get", {"id": "tick"})).value is not None


@pytest.mark.trio
async def test_refused_declaration_is_logged(
    app: App, memory: MemoryStore, caplog: pytest.LogCaptureFixture
) -> None:
    app.recurring("@daily", id="tick")(note_in(app)[0])
    connection = Moody(memory, "test", [Rejected("store_full", "there is no room")])
    with caplog.at_level(logging.ERROR):
        await declare(app, connection)
    remedy = "`quorker status` shows how to free it or raise the limit"
    assert caplog.messages == [f"recurring job tick is not stored: store_full: there is no room; {remedy}"]


# ------------------------------------------------------------------ at run time


@pytest.mark.trio
async def test_recurring_job_can_be_created_changed_and_removed_at_run_time(
    app: App, memory: MemoryStore, serve: Serve
) -> None:
    note, seen = note_in(app)
    schedules = app.schedules
    async with serve(app):
        assert await schedules.aset("tick", note.call(), every=timedelta(hours=1)) is True
        assert await schedules.aset("tick", note.call(), every=3600) is False
        await pass_time(memory, 2 * HOUR_MS)
        assert await schedules.aset("tick", note.using(queue="default").call(), cron="30 * * * *") is True
        await pass_time(memory, 2 * HOUR_MS)
        known = await schedules.aget("tick")
        assert (known.fired, known.last_slot, known.next_slot) == (4, at(3, 30), at(4, 30))
        assert (known.cron, known.every, known.tz, known.task, known.args) == (
            "30 * * * *",
            None,
            "UTC",
            "note",
            [],
        )
        assert await schedules.aremove("tick") is True
        assert await schedules.aremove("tick") is False
        await pass_time(memory, 2 * HOUR_MS)
    assert sorted(slot for _, slot in seen if slot) == [at(1), at(2), at(2, 30), at(3, 30)]


@pytest.mark.trio
async def test_paused_recurring_job_skips_its_scheduled_runs_but_can_be_triggered(
    app: App, memory: MemoryStore, serve: Serve
) -> None:
    note, seen = note_in(app)
    schedules = app.schedules
    async with serve(app):
        await schedules.aset("tick", note.call(), cron="@hourly", misfire="all")
        await pass_time(memory, HOUR_MS)
        assert await schedules.apause("tick", reason="mail is down", author="ann") is True
        assert await schedules.apause("tick", reason="still", author="bob") is False
        paused = await schedules.aget("tick")
        assert (paused.is_paused, paused.reason, paused.author) == (True, "still", "bob")
        assert (paused.paused_at, paused.next_slot, await schedules.anext("tick")) == (at(1), None, [])
        await pass_time(memory, 3 * HOUR_MS)
        job = await schedules.atrigger("tick")
        await job.aresult()
        assert await schedules.aresume("tick") is True
        assert await schedules.aresume("tick") is False
        await pass_time(memory, HOUR_MS)
    assert seen == [("tick", at(1)), ("tick", None), ("tick", at(5))]


@pytest.mark.trio
async def test_next_run_times_follow_daylight_saving_time(app: App, serve: Serve) -> None:
    note, _ = note_in(app)
    async with serve(app):
        await app.schedules.aset("tick", note.call(), cron="30 2 27-31 3 *", tz="Europe/Berlin")
        slots = await app.schedules.anext("tick", 4)
        assert [slot.isoformat() for slot in slots] == [
            "2026-03-27T02:30:00+01:00",
            "2026-03-28T02:30:00+01:00",
            "2026-03-29T03:00:00+02:00",  # there is no half past two on that day
            "2026-03-30T02:30:00+02:00",
        ]
        await app.schedules.aset("tick", note.call(), every=90)
        assert await app.schedules.anext("tick", 2) == [at(0, 1) + timedelta(seconds=30), at(0, 3)]
        assert await app.schedules.anext("tick", 1) == [at(0, 1) + timedelta(seconds=30)]


@pytest.mark.trio
async def test_list_reads_all_pages(app: App, serve: Serve) -> None:
    note, _ = note_in(app)
    ids = [f"tick-{number:04}" for number in range(PAGE_ROWS + 1)]
    async with serve(app):
        assert await app.schedules.alist() == []
        for each in reversed(ids):
            await app.schedules.aset(each, note.call(), cron="@yearly")
        assert [each.id for each in await app.schedules.alist()] == ids


@pytest.mark.trio
async def test_unknown_recurring_id_raises_recurring_not_found(app: App, serve: Serve) -> None:
    schedules = app.schedules
    async with serve(app):
        for ask in (schedules.aget, schedules.anext, schedules.atrigger, schedules.apause, schedules.aresume):
            with pytest.raises(RecurringNotFound, match="no recurring job nope in this cluster"):
                await ask("nope")
        with pytest.raises(InvalidInput, match="recurring id"):
            await schedules.aremove("no pe")


@pytest.mark.trio
async def test_declared_recurring_job_can_be_used_before_it_is_stored(
    app: App, serve: Serve, memory: MemoryStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def wait_for_a_leader(_: Declarer) -> None:
        await trio.sleep_forever()

    monkeypatch.setattr(Declarer, "start", wait_for_a_leader)
    note, seen = note_in(app)
    app.recurring("@daily", id="one")(note)
    app.recurring("@daily", id="two")(note)
    async with serve(app) as opened, declaring(app, opened.connection):
        assert (await app.schedules.aget("one")).cron == "@daily"
        assert [slot.hour for slot in await app.schedules.anext("one", 2)] == [0, 0]
        await (await app.schedules.atrigger("two")).aresult()
    assert seen == [("two", None)]
    assert [*memory.store.recurring] == ["two"]


@pytest.mark.trio
@pytest.mark.parametrize("is_worker", [False, True])
async def test_reading_or_triggering_does_not_bring_a_removed_schedule_back(
    app: App, serve: Serve, memory: MemoryStore, is_worker: bool
) -> None:
    note, seen = note_in(app)
    app.recurring("@daily")(note)
    async with serve(app) as opened, declaring(app, opened.connection) if is_worker else nullcontext():
        await wait_all_tasks_blocked()
        assert await app.schedules.aremove("note") == is_worker
        for read in (app.schedules.aget, app.schedules.anext):
            with pytest.raises(RecurringNotFound):
                await read("note")
        await (await app.schedules.atrigger("note")).aresult()
    assert (seen, [*memory.store.recurring]) == ([("note", None)], [])


@pytest.mark.trio
async def test_worker_stores_a_schedule_that_is_declared_after_its_start(
    app: App, serve: Serve, memory: MemoryStore, mock_clock: MockClock
) -> None:
    note, _ = note_in(app)
    async with serve(app) as opened, declaring(app, opened.connection):
        await wait_all_tasks_blocked()
        app.recurring("@daily")(note)
        assert (await app.schedules.aget("note")).cron == "@daily"
        mock_clock.jump(CHECK_SECONDS)
        await wait_all_tasks_blocked()
        assert [*memory.store.recurring] == ["note"]


@pytest.mark.trio
async def test_call_with_a_delay_cannot_be_a_recurring_job(app: App, serve: Serve) -> None:
    note, _ = note_in(app)
    async with serve(app):
        for call in (
            note.using(delay=3).call(),
            note.using(at=at(9)).call(),
            note.using(after="0" * 13).call(),
        ):
            with pytest.raises(InvalidInput, match="cannot have delay=, at= or after="):
                await app.schedules.aset("tick", call, cron="@daily")
        with pytest.raises(InvalidInput, match="waits for another one"):
            await app.schedules.aset("tick", note.call().then(note.call()), cron="@daily")
        with pytest.raises(InvalidInput, match="minute"):
            await app.schedules.aset("tick", note.call(), cron="x 3 * * *")


@pytest.mark.trio
async def test_blocking_calls_in_async_code_name_their_async_versions(app: App, serve: Serve) -> None:
    note, _ = note_in(app)
    schedules = app.schedules
    async with serve(app):
        for ask in (
            schedules.get,
            schedules.next,
            schedules.trigger,
            schedules.pause,
            schedules.resume,
            schedules.remove,
        ):
            with pytest.raises(BlockingCall, match=rf"await app.schedules.a{ask.__name__}\(\.\.\.\)"):
                ask("tick")
        with pytest.raises(BlockingCall, match=r"await app.schedules.alist\(\)"):
            schedules.list()
        with pytest.raises(BlockingCall, match=r"await app.schedules.aset\(\.\.\.\)"):
            schedules.set("tick", note.call(), every=1)


@pytest.mark.trio
async def test_recurring_job_with_invalid_arguments_cron_and_zone_can_still_be_read(
    app: App, memory: MemoryStore, serve: Serve
) -> None:
    async with serve(app) as attached:
        await attached.connection.submit(
            SetRecurring("odd", NewJob("note", b"\xc1"), "99 * * * *", "Nowhere/At_all")
        )
        odd = await app.schedules.aget("odd")
        assert (odd.args, odd.kwargs, odd.tz, odd.created) == (None, None, "Nowhere/At_all", at(0))
        assert "Nowhere/At_all" in odd.error
        assert (odd.next_slot, await app.schedules.anext("odd")) == (None, [])
