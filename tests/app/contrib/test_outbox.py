"""Each committed row of an outbox becomes exactly one job. These tests use SQLAlchemy and SQLite;
tests/e2e/outbox has PostgreSQL and real crashes."""

import re
import sys
import threading
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from string import ascii_letters
from types import ModuleType
from unittest.mock import MagicMock
from uuid import UUID

import pytest
import sqlalchemy as sa
import trio
from sqlalchemy.ext.horizontal_shard import ShardedSession
from sqlalchemy.orm import Session

from quorker import App, BadPayload, Filter, InvalidInput, Rejected
from quorker.admin.reads import find_job
from quorker.client.gateway import SubmitOne
from quorker.client.operations import run_operation_sync
from quorker.contrib.sqlalchemy import Outbox
from quorker.outbox import ROW_VERSION
from quorker.telemetry.samples import worker_samples
from quorker.worker import outbox_relay
from quorker.worker.outbox_relay import PAGE_ROWS, Relay
from quorker_core.jobs.commands.catalogue import NewJob, SetLimits
from quorker_core.jobs.commands.new_job import RetentionByEnd, RetryPolicy, StartOptions
from quorker_core.jobs.records.limits import StoreLimits

pytestmark = pytest.mark.slow


@pytest.fixture
def engine(tmp_path):
    made = sa.create_engine(f"sqlite:///{tmp_path}/shop.db")
    sa.event.listen(made, "connect", lambda connection, _: connection.execute("pragma synchronous = off"))
    yield made
    made.dispose()


@pytest.fixture
def outbox(app, engine):
    made = Outbox(app, engine, metadata := sa.MetaData(), poll=0.01)
    metadata.create_all(engine)
    return made


@pytest.fixture
def add(outbox, engine):
    def add(*calls):
        with Session(engine) as session, session.begin():
            for call in calls:
                outbox.add(session, call)

    return add


@pytest.fixture
def sql(engine):
    def sql(text):
        with engine.begin() as connection:
            result = connection.execute(sa.text(text))
            return result.scalars().all() if result.returns_rows else None

    return sql


@pytest.fixture
def ran():
    return []


@pytest.fixture
def note(app, ran):
    @app.task
    async def note(value):
        ran.append(value)

    return note


class Crash(Exception):
    pass


@pytest.fixture
def relay_with(app, outbox):
    """Move one page with a relay whose table has other methods."""

    def relay_with(**methods):
        with outbox.open_table() as table:
            vars(table).update(methods)
            (made := Relay("test", table, app.gateway(), [])).move_page()
        return made

    return relay_with


@pytest.fixture
def crash_before_delete(relay_with):
    def crash(_):
        raise Crash

    def crash_before_delete():
        with pytest.raises(Crash):
            relay_with(delete=crash)

    return crash_before_delete


def set_limits(app, **limits):
    app.gateway().request_blocking(SubmitOne(SetLimits(StoreLimits(**limits).values())))


# ---------------------------------------- adding


def test_only_committed_rows_become_jobs(outbox, engine, note, quorker, ran, sql):
    with Session(engine) as session:
        outbox.add(session, note, "rolled back")
        session.rollback()
        outbox.add(session, note, value="kept")
        savepoint = session.begin_nested()
        outbox.add(session, note, "in a savepoint")
        savepoint.rollback()
        assert quorker.drain() == 0
        session.commit()
    quorker.drain()
    assert (ran, sql("select id from quorker_outbox")) == (["kept"], [])


def test_code_of_the_manual_runs(tmp_path, monkeypatch):
    """The first block is for Django, and another test runs it."""
    monkeypatch.chdir(tmp_path)
    page = (Path(__file__).parents[3] / "docs/frameworks/outbox.md").read_text()
    _, *blocks = re.findall(r"(?s)```python\n(.*?)```", page)
    exec("".join(blocks), names := {"__name__": __name__})  # noqa: S102  # the code comes from our own docs
    assert names["outbox"].tables_of_test
    names["engine"].dispose()


@pytest.mark.parametrize("url", ["sqlite://", "sqlite:///{}/test.db"])
def test_a_test_relays_only_from_the_database_to_which_it_wrote(
    app, outbox, add, note, ran, sql, tmp_path, url
):
    add(note.call("real"))
    outbox.table.create(of_test := sa.create_engine(url.format(tmp_path)))
    with app.testing() as quorker:
        with Session(of_test) as session, session.begin():
            outbox.add(session, note, "of the test")
        quorker.drain()
    of_test.dispose()
    with app.testing() as quorker:  # This one has written nothing.
        quorker.drain()
    assert (ran, sql("select id from quorker_outbox")) == (["of the test"], [1])


def test_a_test_may_have_a_mocked_or_sharded_session(outbox, engine, note, quorker, ran):
    outbox.add(MagicMock(spec=Session), note, "mocked")
    assert not outbox.tables_of_test
    choosers = {"identity_chooser": lambda *_, **__: ["a"], "execute_chooser": lambda _: ["a"]}
    with ShardedSession(lambda *_, **__: "a", shards={"a": engine}, **choosers) as session, session.begin():
        outbox.add(session, note, "sharded")
    quorker.drain()
    assert ran == ["sharded"]


def test_only_the_users_own_key_is_shown(app, add, note, quorker):
    add(note.call(1), note.using(unique="outbox:7", unique_for="1d").call(2))
    ids = [job.id for job in quorker.jobs()]
    assert [app.monitoring.job(each).unique_key for each in ids] == ["", "outbox:7"]
    assert [run_operation_sync(find_job(each), app.gateway()).unique_key for each in ids] == ["", "outbox:7"]


def test_adding_needs_no_connection(app, add, note, sql):
    add(note.call(1))
    assert not app.is_connected
    assert sql("select task from quorker_outbox") == ["note"]


@dataclass
class Line:
    product: UUID
    counts: dict[int, int]


def test_arguments_keep_their_types(app, add, quorker, ran):
    @app.task
    def order(line: Line):
        ran.append(line)

    add(order.call(line := Line(UUID(int=7), {1: 2})))
    quorker.drain()
    assert ran == [line]


def test_job_for_tomorrow_runs_tomorrow(add, note, quorker, ran):
    add(note.using(delay="1d").call("delay"), note.using(at=quorker.now + timedelta(days=1)).call("at"))
    quorker.advance("23h")
    assert quorker.drain() == 0
    quorker.run("1h")
    assert sorted(ran) == ["at", "delay"]


def test_each_chain_of_a_page_waits_for_its_own_jobs(app, add, note, quorker, ran):
    add(note.using(delay=60).call("a1").then(note.call("a2")), note.call("b1").then(note.call("b2")))
    quorker.run("2m")
    assert ran == ["b1", "b2", "a1", "a2"]


def test_row_that_a_job_adds_runs_in_the_same_drain(app, add, note, quorker, ran):
    app.task(name="first")(lambda: add(note.call("second"))).enqueue()
    assert (quorker.drain(), ran) == (2, ["second"])


@pytest.mark.trio
async def test_async_test_relays_rows(add, note, quorker, ran):
    add(note.call(1))
    await quorker.adrain()
    assert ran == [1]


def test_test_without_rows_does_not_use_the_database(app, note):
    Outbox(app, sa.create_engine("sqlite:////no/such/folder/shop.db"), sa.MetaData())
    with app.testing() as quorker:
        note.enqueue(1)
        assert quorker.drain() == 1


def test_filters_run_once_when_the_row_is_added(app, add, note, quorker):
    seen = []

    class Tagging(Filter):
        def enqueuing(self, call):
            call.change(tags=["seen"])

        def enqueued(self, call):
            seen.append((call.job_id, call.error))

    app.add_filter(Tagging())
    add(note.call(1))
    assert seen == [("", None)]
    assert ([job.tags for job in quorker.jobs()], len(seen)) == ([("seen",)], 1)


def test_what_cannot_be_kept_is_refused_before_the_insert(outbox, engine, note, sql, tmp_path):
    large = App("large", large_values=tmp_path, payload_bytes_max=100).task(note.function)
    with Session(engine) as session, session.begin():
        with pytest.raises(BadPayload):
            outbox.add(session, note, 1, 2)
        with pytest.raises(BadPayload, match="pass its key"):
            outbox.add(session, large, "x" * 200)
        with pytest.raises(InvalidInput, match="is not a task"):
            outbox.add(session, note.function, 1)
        with pytest.raises(InvalidInput, match="unique_for=3600"):
            outbox.add(session, note.using(unique="a"), 1)
        with pytest.raises(InvalidInput, match="aadd"):
            outbox.add(engine, note, 1)
        with pytest.raises(InvalidInput, match="with a Session"):
            trio.run(outbox.aadd, session, note, 1)
    assert sql("select id from quorker_outbox") == []


def test_remedies_for_a_unique_key_work(app, add, note, quorker, ran):
    keyed = app.task(name="keyed", unique="key", debounce=5)(note.function)
    add(*(keyed.using(unique=None, debounce=None).call("no key") for _ in range(2)))
    add(*(keyed.using(unique_for=3600).call("one key") for _ in range(2)))
    quorker.drain()
    assert ran == ["no key", "no key", "one key"]


def test_stored_format_of_version_1_is_read(outbox, sql):
    """A new field needs a new `ROW_VERSION`, or older relays would set rows aside."""
    records = NewJob, RetryPolicy, RetentionByEnd, StartOptions
    assert (ROW_VERSION, [len(each._fields) for each in records]) == (2, [17, 6, 3, 11])
    stored = (
        "91dc0011a46e6f7465c40492910780a46d61696c0102960691070809a664656c657465c30304a16b05ad303030303030"
        "30303030303031a3616e799192a168a17691a174930a0b0cad303030303030303030303030329ba16c0d0e0f101112a1"
        "61a4686f6c64c213"
    )
    sql(
        "insert into quorker_outbox (id, row_key, version, added_ms, task, tenant, jobs, problem) "
        f"values (1, 'k', 1, 7, 'note', 'a', x'{stored}', null)"
    )
    job = NewJob(
        "note", b"\x92\x91\x07\x80", queue="mail", priority=1, timeout_ms=2, delay_ms=3, at_wt=4, unique_key="k",
        unique_ms=5, parent_id="0000000000001", on="any", headers=(("h", "v"),), tags=("t",), batch_id="0000000000002",
        retry=RetryPolicy(attempts=6, delays_ms=(7,), base_ms=8, cap_ms=9, on_exceed="delete", jitter=True),
        retention_ms=RetentionByEnd(succeeded_ms=10, deleted_ms=11, failed_ms=12),
        start=StartOptions(
            key="l", limit=13, rate=14, rate_ms=15, burst=16, within_ms=17, by_wt=18, tenant="a", ordered="hold",
            debounce=False, debounce_max_ms=19,
        ),
    )  # fmt: skip
    with outbox.open_table() as table:
        assert [row.decode() for row in table.read(2, ())] == [(job,)]


# ---------------------------------------- exactly once


def test_row_is_not_repeated_after_its_job_has_ended_and_expired(
    add, note, quorker, ran, crash_before_delete, outbox, sql
):
    add(note.using(retention=0).call(1).then(note.using(retention=0).call(2)))
    crash_before_delete()
    outbox.tables_of_test.clear()  # No relay runs for a while.
    quorker.run("59m")
    assert (ran, quorker.jobs()) == ([1, 2], [])
    add(note.call(3))
    quorker.drain()
    assert (ran, sql("select id from quorker_outbox")) == ([1, 2, 3], [])


def test_row_is_repeated_if_no_relay_runs_for_longer_than_it_is_remembered(
    add, note, quorker, ran, crash_before_delete, outbox
):
    add(note.call(1))
    crash_before_delete()
    tables, outbox.tables_of_test = outbox.tables_of_test, {}
    quorker.run("61m")
    outbox.tables_of_test = tables
    quorker.drain()
    assert ran == [1, 1]


def test_relay_that_cannot_delete_a_row_does_not_send_it_again(app, add, note, quorker, ran, outbox, sql):
    add(note.call(1))
    outbox.tables_of_test, undeleted = {}, []
    sql("create trigger refuse before delete on quorker_outbox begin select raise(fail, 'no'); end")
    for _ in range(2):
        with outbox.open_table() as table, pytest.raises(sa.exc.IntegrityError):
            Relay("test", table, app.gateway(), undeleted).move_page()
        quorker.run("2h")
    sql("drop trigger refuse")
    with outbox.open_table() as table:
        Relay("test", table, app.gateway(), undeleted).move_page()
    assert (quorker.drain(), ran, sql("select id from quorker_outbox")) == (0, [1], [])


def test_shortest_time_to_remember(app, engine):
    Outbox(app, engine, sa.MetaData(), remember="10m")
    with pytest.raises(InvalidInput, match="at least 10 minutes"):
        Outbox(app, engine, sa.MetaData(), remember=599)


def test_relay_that_wakes_up_late_repeats_no_job_and_deletes_no_new_row(
    add, note, quorker, ran, outbox, relay_with
):
    add(note.call("old"))
    with outbox.open_table() as table:
        stale = table.read(10, ())
        quorker.drain()
        add(note.call("new"))
        assert [row.id for row in table.read(10, ())] == [stale[0].id]  # SQLite uses the id again.
    assert relay_with(read=lambda *_: stale).has_rival
    quorker.drain()
    assert ran == ["old", "new"]


def test_row_that_was_sent_is_not_set_aside_when_its_batch_has_ended(
    app, add, note, quorker, ran, crash_before_delete, sql
):
    with app.batch("import") as batch:
        note.using(batch=batch).enqueue(1)
    add(note.using(batch=batch).call(2))
    crash_before_delete()
    quorker.drain()
    assert (ran, sql("select id from quorker_outbox")) == ([1, 2], [])


# ---------------------------------------- bulk, order and refusals


def test_rows_are_sent_in_bulk_and_in_order(app, add, note, quorker, monkeypatch):
    commands, request = [], app.gateway().request_blocking
    monkeypatch.setattr(
        app.gateway(), "request_blocking", lambda each: commands.append(each) or request(each)
    )
    add(*map(note.call, range(PAGE_ROWS + 1)))
    assert [job.args[0] for job in quorker.jobs()] == [*range(PAGE_ROWS + 1)]
    assert len(commands) == 2


def test_large_page_is_divided_and_each_part_is_deleted_at_once(add, note, quorker, ran, crash_before_delete):
    add(*(note.call(letter * 60_000) for letter in ascii_letters))
    crash_before_delete()
    assert 0 < len(quorker._memory.store.jobs) < len(ascii_letters)
    quorker.drain()
    assert "".join(value[0] for value in ran) == ascii_letters


def test_bad_rows_are_set_aside_and_stop_no_other(add, note, quorker, ran, sql, outbox, caplog):
    add(note.call(1), note.using(after="0000000000ZZZ").call(2), note.call(3), note.call(4), note.call(5))
    sql("update quorker_outbox set jobs = x'c1' where id = 4")
    quorker.drain()
    assert ran == [1, 3, 5]
    missing, damaged = sql("select problem from quorker_outbox order by id")
    assert "no job 0000000000ZZZ" in missing
    assert "damaged" in damaged
    assert caplog.text.count("is set aside") == 2
    with outbox.open_table() as table:
        assert table.summary() == (None, 2, ROW_VERSION)


def test_relay_takes_the_rows_of_its_app_and_those_without_one(add, note, quorker, ran, sql):
    add(*(note.call(number) for number in range(PAGE_ROWS + 2)))
    sql(f"update quorker_outbox set app = 'billing' where id <= {PAGE_ROWS}")
    sql(f"update quorker_outbox set app = null, version = 1 where id = {PAGE_ROWS + 1}")
    quorker.drain()
    assert ran == [PAGE_ROWS, PAGE_ROWS + 1]
    assert sql("select app from quorker_outbox") == ["billing"] * PAGE_ROWS


def test_rows_that_another_app_does_not_relay_are_reported(app, add, note, outbox, quorker, sql, caplog):
    add(*(note.call(number) for number in range(5)))
    assert sql("select distinct app from quorker_outbox") == [app.name]
    sql("update quorker_outbox set added_ms = added_ms - 61000 where id > 1")
    for row, change in enumerate(["'busy'", "'renamed'", "'damaged', problem = 'any'", "null"], 1):
        sql(f"update quorker_outbox set app = {change} where id = {row}")
    thread = outbox_relay.RelayThread(outbox, app.gateway())
    with outbox.open_table() as table:
        thread._update_health(table)
    assert re.findall(r"no worker of the App '(\w+)'.*column `app`", caplog.text) == ["renamed"]
    assert thread.health.oldest_seconds > 60


@pytest.mark.parametrize("dialect", ["mysql", "mariadb"])
def test_jobs_of_a_row_can_exceed_64_kib_on_mysql(outbox, dialect):
    assert outbox.table.c.jobs.type.compile(sa.make_url(f"{dialect}://").get_dialect()()) == "LONGBLOB"


def test_row_that_was_set_aside_is_sent_when_its_problem_is_cleared(add, note, quorker, ran, sql):
    add(note.call(1))
    sql("update quorker_outbox set problem = 'not_found'")
    assert quorker.drain() == 0
    sql("update quorker_outbox set problem = NULL")
    assert quorker.drain() == 1


def test_row_of_a_newer_version_waits_and_stops_no_other(add, note, quorker, ran, sql):
    add(note.call(1), note.call(2))
    sql("update quorker_outbox set version = version + 1, jobs = x'c1' where id = 1")
    quorker.drain()
    assert (ran, sql("select problem from quorker_outbox")) == ([2], [None])


def test_row_waits_while_the_level_of_the_cluster_is_too_low(app, add, note, quorker, sql, monkeypatch):
    def refuse(*_):
        raise Rejected("bad_command", f"start rules; {outbox_relay.LEVEL_HINT}")

    add(note.call(1))
    monkeypatch.setattr(outbox_relay, "submit_unique", refuse)
    assert (quorker.drain(), sql("select problem from quorker_outbox")) == (0, [None])


def test_rows_wait_for_a_full_store(app, add, note, quorker, ran, sql):
    set_limits(app, max_jobs=3)
    add(*map(note.call, range(8)))
    assert (len(quorker.jobs()), sql("select problem from quorker_outbox")) == (3, [None] * 5)
    quorker.drain()
    assert ran == [*range(8)]


def test_refused_row_is_kept_although_another_tenant_holds_its_key(app, add, note, quorker, ran, sql):
    set_limits(app, max_jobs=1)
    add(*(note.using(unique="key", unique_for="1d", tenant=name).call(name) for name in "aba"))
    app.tenants.set("a", waiting_max=5)
    app.tenants.set("b", waiting_max=5)
    quorker.run("1m")
    assert (ran, sql("select id from quorker_outbox")) == (["a", "b"], [])


def test_tenant_over_its_quota_keeps_its_order_and_delays_no_other(app, add, note, quorker, monkeypatch):
    monkeypatch.setattr(outbox_relay, "PAGE_ROWS", 3)
    app.tenants.set("a", waiting_max=1)
    add(*(note.using(tenant=name).call(number) for number, name in enumerate("aaaaab")))
    assert [job.args[0] for job in quorker.jobs()] == [0, 5]
    quorker.drain()
    assert [job.args[0] for job in quorker.jobs()] == [0, 5, 1, 2, 3, 4]


# ---------------------------------------- in a worker


async def until(is_done):
    while not is_done():  # noqa: ASYNC110  # The relay is a thread, and sets no event.
        await trio.sleep(0.005)


@pytest.mark.trio
async def test_worker_relays_while_its_slots_are_busy_and_after_an_outage(
    app, add, note, serve, memory, sql, caplog, monkeypatch
):
    monkeypatch.setattr(outbox_relay, "PAUSE_SECONDS", 0.01)
    monkeypatch.setattr(outbox_relay, "SUMMARY_SECONDS", 0)
    add(note.call("newer"), note.call("bad"))
    sql("update quorker_outbox set version = 3, added_ms = added_ms - 60000 where id = 1")
    sql("update quorker_outbox set problem = 'bad', added_ms = 1 where id = 2")
    sql("alter table quorker_outbox rename to away")
    async with serve(app, workers=1, grace=0) as connection:
        await app.task(name="busy", runs_in="trio")(trio.sleep_forever).aenqueue()
        await until(lambda: "no such table" in caplog.text)
        sql("alter table away rename to quorker_outbox")
        add(note.call("urgent"))
        await until(lambda: len(memory.store.jobs) == 2)
        samples = worker_samples(connection._worker.counts, 1, 1)
        found = {
            each.metric.name: each.value for each in samples if each and each.labels == ("quorker_outbox",)
        }
    assert (
        60
        <= found["quorker_outbox_oldest_row_age_seconds"]
        < found["quorker_outbox_last_check_timestamp_seconds"] / 2
    )
    assert found["quorker_outbox_set_aside_rows"] == 1
    assert "some have version 3" in caplog.text


@pytest.mark.trio
async def test_database_that_hangs_is_reported_and_blocks_neither_jobs_nor_the_shutdown(
    app, note, outbox, serve, monkeypatch, caplog
):
    asked, answers = threading.Event(), threading.Event()

    @contextmanager
    def hang():
        asked.set()
        answers.wait()
        yield None

    monkeypatch.setattr(outbox, "open_table", hang)
    monkeypatch.setattr(outbox_relay, "STOP_SECONDS", 0.01)
    monkeypatch.setattr(outbox_relay, "WARN_SECONDS", 0.01)
    async with serve(app):
        await until(lambda: asked.is_set() and "has waited" in caplog.text)
        await (await note.aenqueue(1)).aresult()
    answers.set()


@pytest.mark.trio
async def test_outbox_that_is_created_after_the_start_of_the_worker_is_reported(app, engine, serve, caplog):
    async with serve(app):
        Outbox(app, engine, sa.MetaData(), name="in_a_lifespan")
    Outbox(app, engine, sa.MetaData(), name="in_time")
    assert re.findall(r"outbox (\w+) was created after", caplog.text) == ["in_a_lifespan"]


def test_outbox_that_only_a_job_imports_is_reported(app, engine, quorker, caplog):
    app.task(name="lazy")(lambda: Outbox(app, engine, sa.MetaData(), name="in_a_job").name).enqueue()
    quorker.drain()
    assert "outbox in_a_job was created after" in caplog.text


@pytest.mark.trio
async def test_django_worker_with_the_table_but_no_outbox_warns(app, serve, caplog, monkeypatch):
    monkeypatch.setitem(sys.modules, "quorker.contrib.django.outbox.models", ModuleType("models"))
    async with serve(app):
        assert "has no Outbox" in caplog.text


@pytest.mark.trio
async def test_worker_does_not_use_the_only_connection_of_the_program(app, note, serve, memory, caplog):
    engine = sa.create_engine("sqlite://", poolclass=sa.StaticPool, connect_args={"check_same_thread": False})
    outbox = Outbox(app, engine, metadata := sa.MetaData())
    metadata.create_all(engine)
    with Session(engine) as session:
        outbox.add(session, note, "never committed")
        async with serve(app):
            await until(lambda: "only one connection" in caplog.text or memory.store.jobs)
    engine.dispose()
    assert not memory.store.jobs
