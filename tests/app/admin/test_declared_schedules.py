"""Recurring jobs follow the newest code that is running."""

import logging
from contextlib import asynccontextmanager
from datetime import date
from unittest.mock import Mock

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from quorker import App, Rejected
from quorker.admin.declared_schedules import CHECK_SECONDS, SUSPEND_SECONDS, VERSIONS_KEPT, declaring
from quorker_core.jobs.commands.catalogue import (
    NewJob,
    ReleaseLock,
    RemoveRecurring,
    SetRecurring,
    SuspendRecurring,
)

OLD, NEW = "0 3 * * *", "0 5 * * *"
pytestmark = pytest.mark.trio


def code(**schedules):
    """Return an app that declares a cron expression for each id."""
    app = App("shop")

    @app.task
    async def report(): ...

    for name, cron in schedules.items():
        app.recurring(cron, id=name)(report)
    return app


@asynccontextmanager
async def process(memory, app):
    connection = memory.connect()
    async with declaring(app, connection):
        await wait_all_tasks_blocked()
        yield connection


async def start_and_stop(memory, app):
    async with process(memory, app):
        pass


async def next_checks():
    await trio.sleep(2.5 * CHECK_SECONDS)


def stored(memory, field="cron"):
    return {row["id"]: row[field] for row in memory.store.query("recurring:list", {})}


async def test_restarted_process_with_old_code_does_not_overwrite_the_schedule_of_the_new_code(
    memory, autojump_clock
):
    await start_and_stop(memory, code(report=OLD))
    async with process(memory, code(report=NEW)):
        revisions = stored(memory, "revision")
        async with process(memory, code(report=OLD)):
            await next_checks()
        await next_checks()
        assert stored(memory) == {"report": NEW}
        assert stored(memory, "revision") == revisions, "the old schedule was never stored"


async def test_old_schedule_returns_when_the_last_process_with_the_new_code_has_stopped(
    memory, autojump_clock
):
    async with process(memory, code(report=OLD)):
        async with process(memory, code(report=NEW)):
            await start_and_stop(memory, code(report=NEW))
            await next_checks()
            assert stored(memory) == {"report": NEW}
        await next_checks()
        assert stored(memory) == {"report": OLD}


async def test_old_schedule_returns_at_once_if_no_process_with_the_new_code_runs(memory, autojump_clock):
    for cron in (OLD, NEW, OLD):
        await start_and_stop(memory, code(report=cron))
        assert stored(memory) == {"report": cron}


async def test_new_schedule_stays_while_any_process_with_the_new_code_is_running(memory, autojump_clock):
    async with process(memory, code(report=OLD)), trio.open_nursery() as nursery:
        may_stop = trio.Event()

        async def first():
            async with process(memory, code(report=NEW)):
                await may_stop.wait()

        nursery.start_soon(first)
        await trio.sleep(1)
        async with process(memory, code(report=NEW)):
            may_stop.set()
            await next_checks()
            assert stored(memory) == {"report": NEW}


async def test_process_that_lost_the_lock_on_its_schedules_takes_it_again(memory, autojump_clock):
    await start_and_stop(memory, code(report=OLD))
    async with process(memory, code(report=NEW)) as connection:
        (lock,) = memory.store.locks.values()
        await connection.submit(ReleaseLock(lock.resource, lock.token))
        await next_checks()
        await start_and_stop(memory, code(report=OLD))
        assert stored(memory) == {"report": NEW}
    assert not memory.store.locks


async def test_schedule_overwritten_by_a_process_without_version_tracking_is_set_back(
    memory, autojump_clock, caplog
):
    async with process(memory, code(report=NEW)) as connection:
        await next_checks()
        await connection.submit(code(report=OLD).declared["report"].command)
        await next_checks()
    assert stored(memory) == {"report": NEW}
    assert caplog.messages == ["recurring job report was set to the definition in the code of this process"]


async def test_schedules_edited_or_removed_at_run_time_are_not_reset_while_the_process_runs(
    memory, autojump_clock
):
    async with process(memory, code(edited=NEW, removed=NEW)) as connection:
        await connection.submit(SetRecurring("edited", NewJob("report"), "@hourly"))
        await connection.submit(RemoveRecurring("removed"))
        await next_checks()
        assert stored(memory) == {"edited": "@hourly"}


async def test_two_services_with_one_app_name_keep_their_own_schedules(memory, autojump_clock):
    await start_and_stop(memory, code(billing=OLD))
    async with process(memory, code(mail=NEW)) as connection:
        await connection.submit(RemoveRecurring("billing"))
        await start_and_stop(memory, code(billing=OLD))
        assert stored(memory) == {"billing": OLD, "mail": NEW}


async def test_periodic_schedule_checks_write_nothing_while_nothing_changes(memory, autojump_clock):
    async with process(memory, code(report=OLD)), process(memory, code(report=NEW)):
        await next_checks()
        index = memory.store.applied_index
        await next_checks()
        assert memory.store.applied_index == index


async def test_cluster_forgets_old_schedule_versions_unless_a_running_process_declares_them(
    memory, autojump_clock
):
    async with process(memory, code(report=OLD)):
        for minute in range(2 * VERSIONS_KEPT):
            await start_and_stop(memory, code(report=f"{minute} 9 * * *"))
        assert memory.store.query("set_count", {"key": "quorker:schedules:shop"}) == VERSIONS_KEPT + 2
        async with process(memory, code(report=NEW)):
            await next_checks()
            assert stored(memory) == {"report": NEW}


async def test_schedule_with_dates_is_stored_when_the_cluster_has_reached_level_5(
    memory, autojump_clock, caplog
):
    app = code()
    app.recurring(NEW, end_date=date(2026, 6, 30))(app.tasks["report"])
    memory.store.switch_to_level(4)
    async with process(memory, app):
        await next_checks()
        assert stored(memory) == {}
        (error,) = [record.message for record in caplog.records if record.levelno == logging.ERROR]
        assert "report is not stored: bad_command" in error
        memory.store.switch_to_level(5)
        await next_checks()
        assert stored(memory) == {"report": NEW}


async def wait_past_suspension():
    await trio.sleep(SUSPEND_SECONDS + 2.5 * CHECK_SECONDS)


@pytest.mark.parametrize("kept", [{}, {"kept": NEW}])
async def test_deleted_schedule_is_suspended_30_seconds_after_its_last_process(memory, autojump_clock, kept):
    await start_and_stop(memory, code(**kept))  # The new code has the fingerprint of this earlier code.
    await start_and_stop(memory, code(purge=OLD, **kept))
    async with process(memory, code(**kept)):
        async with process(memory, code(purge=OLD, **kept)):
            await wait_past_suspension()
        await trio.sleep(SUSPEND_SECONDS - 1)
        assert not stored(memory, "suspended")["purge"]
        await next_checks()
        assert stored(memory, "suspended") == {"purge": True, **dict.fromkeys(kept, False)}
        async with process(memory, code(purge=OLD, **kept)):
            assert not stored(memory, "suspended")["purge"]
        await wait_past_suspension()
        assert stored(memory, "suspended")["purge"]


async def test_older_process_does_not_suspend_the_schedule_of_newer_code(memory, autojump_clock):
    async with process(memory, code(kept=OLD)):
        await start_and_stop(memory, code(kept=OLD, added=NEW))
        await wait_past_suspension()
    assert stored(memory, "suspended") == {"added": False, "kept": False}


async def test_schedules_of_other_tasks_of_other_apps_and_of_run_time_are_not_suspended(
    memory, autojump_clock
):
    service, other = App("shop"), App("other")

    async def bill(): ...

    service.recurring(OLD, id="billing")(service.task(name="bill")(bill))
    other.recurring(OLD, id="theirs")(other.task(name="report")(bill))
    for app in (service, other, code(adopted=OLD)):
        await start_and_stop(memory, app)
    async with process(memory, code()) as connection:
        await connection.submit(SetRecurring("adopted", NewJob("report"), "@hourly"))
        await wait_past_suspension()
    assert stored(memory, "suspended") == {"adopted": False, "billing": False, "theirs": False}


async def test_schedule_that_a_running_process_has_declared_late_is_not_suspended(memory, autojump_clock):
    late = code()
    async with process(memory, late):
        late.recurring(OLD, id="late")(late.tasks["report"])
        await next_checks()
        revisions = stored(memory, "revision")
        async with process(memory, code()):
            await wait_past_suspension()
        assert stored(memory, "revision") == revisions
    assert not memory.store.locks


async def test_running_process_resumes_a_schedule_that_was_suspended_in_its_absence(memory, autojump_clock):
    async with process(memory, code(report=OLD)) as connection:
        await next_checks()
        assert await connection.submit(SuspendRecurring("report", stored(memory, "revision")["report"]))
        await next_checks()
        assert stored(memory, "suspended") == {"report": False}


async def test_deleted_schedule_is_reported_once_and_suspended_when_the_level_has_risen(
    memory, autojump_clock, caplog
):
    memory.store.switch_to_level(8)
    await start_and_stop(memory, code(purge=OLD))
    async with process(memory, code()):
        await wait_past_suspension()
        await wait_past_suspension()
        (warning,) = caplog.messages
        assert "still fires, because it cannot be suspended yet" in warning
        memory.store.switch_to_level(9)
        await wait_past_suspension()
        assert stored(memory, "suspended") == {"purge": True}


async def test_idle_process_reads_no_schedules(memory, monkeypatch, autojump_clock):
    """Some are its own, some are superseded, some belong to another service, and some suspended."""
    own, others, gone = ({f"{kind}{number}": OLD for number in range(5)} for kind in "abc")
    await start_and_stop(memory, code(**gone))
    async with (
        process(memory, code(**others)),
        process(memory, code(**own)) as connection,
        process(memory, code(a1=NEW, a2=NEW)),
    ):
        await trio.sleep(SUSPEND_SECONDS + 3.5 * CHECK_SECONDS)
        monkeypatch.setattr(connection, "query", query := Mock(wraps=connection.query))
        await trio.sleep(CHECK_SECONDS)
        asked = sorted(call.args[0] for call in query.call_args_list)
    assert asked == [*["lock"] * 3, "lock_ticket", *["recurring:digest"] * 2]
    assert [name for name, is_suspended in stored(memory, "suspended").items() if is_suspended] == [*gone]


@pytest.mark.parametrize("has_digest", [True, False])
async def test_idle_process_repairs_a_schedule_at_its_next_check(
    memory, monkeypatch, autojump_clock, has_digest
):
    async with process(memory, code(report=OLD)) as connection:
        query = connection.query

        async def of_member(name, *args, **options):
            if name == "recurring:digest" and not has_digest:
                raise Rejected("invalid_input", "it is not known here")
            return await query(name, *args, **options)

        monkeypatch.setattr(connection, "query", of_member)
        await trio.sleep(10.5 * CHECK_SECONDS)
        await connection.submit(code(report=NEW).declared["report"].command)
        await trio.sleep(CHECK_SECONDS)
        assert stored(memory) == {"report": OLD}


async def test_idle_process_suspends_a_leftover_in_time_when_its_code_stops(memory, autojump_clock):
    async with trio.open_nursery() as nursery:

        async def old_code():
            async with process(memory, code(report=OLD)):
                await trio.sleep(100)

        nursery.start_soon(old_code)
        await trio.sleep(1)
        async with process(memory, code()):
            await trio.sleep(100 + SUSPEND_SECONDS + CHECK_SECONDS)
            assert stored(memory, "suspended") == {"report": True}


async def test_check_finds_its_schedules_among_many_others_with_few_queries(
    memory, monkeypatch, autojump_clock
):
    monkeypatch.setattr("quorker.admin.declared_schedules.ROWS_AT_A_TIME", 4)
    own = dict.fromkeys(["a", "b1", "b2", "b3", "m9", "z"], OLD)
    async with process(memory, code(**own)) as connection:
        for name in (f"{letter}{number}" for letter in "cdmn" for number in range(8)):
            await connection.submit(SetRecurring(name, NewJob("other"), cron=NEW))
        for each in code(**dict.fromkeys(own, NEW)).declared.values():
            await connection.submit(each.command)
        monkeypatch.setattr(connection, "query", query := Mock(wraps=connection.query))
        await trio.sleep(1.5 * CHECK_SECONDS)
        assert [name for name, cron in stored(memory).items() if cron == OLD] == [*own]
        assert [call.args[0] for call in query.call_args_list].count("recurring:list") == 6  # of 10 pages
