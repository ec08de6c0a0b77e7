"""Async jobs on a real worker and a real PostgreSQL, with Django's pool. `test_sync_orm.py` runs
these tests."""

import asyncio
import sys
import threading
import time
from contextlib import asynccontextmanager, nullcontext, suppress

import anyio
import django
import psycopg
import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.conf import settings
from django.core.exceptions import SynchronousOnlyOperation
from django.db import IntegrityError, connection, models, transaction
from sqlalchemy.util import await_only, greenlet_spawn

from quorker import NO_RETRY, App, Filter, JobFailed, Retry, current_job
from quorker.runtime import django_lock_waits, django_sync_orm
from quorker.worker import executor, second_trio_loop

POOL_SIZE = 4  # This is the default of Django's pool.
SECONDS = 60
UNKNOWN_HOLDER = "OperationalError.*The holder may need that loop.*Make the task a sync function"
DATABASE = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "shop"}
settings.configure(
    DATABASES={"default": DATABASE | {"OPTIONS": {"pool": True}}}, INSTALLED_APPS=["django.contrib.postgres"]
)
django.setup()


class Account(models.Model):
    id = models.IntegerField(primary_key=True)
    cents = models.IntegerField(default=0)

    class Meta:
        app_label = "shop"


class Entry(models.Model):
    id = models.AutoField(primary_key=True)
    account = models.ForeignKey(Account, models.CASCADE)

    class Meta:
        app_label = "shop"


app = App("shop")
events = {}
from_start_hook = {}


def on_both_loops(function):
    return {
        loop: app.task(name=f"{function.__name__}.{loop}", runs_in=loop, retry=NO_RETRY)(function)
        for loop in ("asyncio", "trio")
    }


def event(name):
    return events.setdefault(name, threading.Event())


async def until(name):
    while not event(name).is_set():  # noqa: ASYNC110
        await anyio.sleep(0.005)


def add(cents, account=1):
    Account.objects.filter(pk=account).update(cents=models.F("cents") + cents)


@pytest.fixture(scope="module", autouse=True)
def worker(tmp_path_factory):
    with connection.schema_editor() as editor:
        editor.create_model(Account)
        editor.create_model(Entry)
    connection.close()
    with app.node(tmp_path_factory.mktemp("data"), profile="fast", workers=12):
        yield
    connection.close_pool()


@pytest.fixture(params=["asyncio", "trio"])
def loop(request):
    return request.param


class Database:
    """Looks at the database from outside of Django and its pool."""

    def __init__(self, outside):
        self.execute = outside.execute

    def balances(self):
        return [cents for (cents,) in self.execute("select cents from shop_account order by id")]

    def wait_for_lock_waiters(self, count):
        wait_until(
            lambda: self.execute("select count(*) from pg_locks where not granted").fetchone()[0] >= count
        )


def wait_until(condition):
    deadline = time.monotonic() + SECONDS
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)


def pool_stats():
    return connection.pool.get_stats()


@pytest.fixture(autouse=True)
def database():
    events.clear()
    with psycopg.connect(user="shop", dbname="postgres", autocommit=True) as outside:
        outside.execute("truncate shop_account cascade; insert into shop_account values (1, 100)")
        yield Database(outside)
        event("go").set()
        others = "select count(*) - 1 from pg_stat_activity where datname = 'postgres' and usename = 'shop'"
        wait_until(lambda: outside.execute(others).fetchone()[0] <= POOL_SIZE)
    wait_until(lambda: pool_stats()["pool_available"] == POOL_SIZE)  # Each job has returned its connection.


def refusal_of(task, *args):
    with pytest.raises(JobFailed, match="SynchronousOnlyOperation") as failed:
        task.enqueue(*args).result(SECONDS)
    return str(failed.value)


@on_both_loops
async def ping():
    await anyio.lowlevel.checkpoint()
    return "pong"


# ---------------------------------------- waiting


LOCKS = {
    "row": ("update shop_account set cents = cents + 1", lambda: add(1)),
    "advisory": ("select pg_advisory_lock(1)", lambda: query("select pg_advisory_lock(1)")),
    "commit": ("select * from shop_account for update", lambda: Entry.objects.create(account_id=1)),
    "fetch": (
        "select * from shop_account for update",
        lambda: [*Account.objects.select_for_update().iterator()],
    ),
}


def query(sql):
    with connection.cursor() as cursor:
        cursor.execute(sql)
        return cursor.fetchone()[0] if cursor.description else None


@on_both_loops
async def holds(lock):
    with nullcontext() if lock == "advisory" else transaction.atomic():
        query(LOCKS[lock][0])
        event("held").set()
        await until("go")


@on_both_loops
async def wants(lock):
    await until("held")
    try:
        with transaction.atomic():
            LOCKS[lock][1]()
    finally:
        assert query("show lock_timeout") == "0"


@pytest.mark.parametrize(("loop", "lock"), [*(("asyncio", lock) for lock in LOCKS), ("trio", "row")])
def test_query_that_needs_a_lock_of_a_suspended_job_fails_and_names_the_remedy(database, loop, lock):
    holder = holds[loop].enqueue(lock)
    with pytest.raises(JobFailed, match=r"OperationalError.*a job of holds\..*retries or a mutex"):
        wants[loop].enqueue(lock).result(SECONDS)
    event("go").set()
    holder.result(SECONDS)
    assert database.balances() == [101 if lock == "row" else 100]


def test_query_on_the_loop_of_the_worker_does_not_wait_for_a_job_of_another_loop(database, monkeypatch):
    monkeypatch.setattr(django_sync_orm, "OTHER_LOOPS_SECONDS", 0.2)
    holder = holds["asyncio"].enqueue("row")
    with pytest.raises(JobFailed, match=r"OperationalError.*a job of holds\.asyncio"):
        wants["trio"].enqueue("row").result(SECONDS)
    event("go").set()
    holder.result(SECONDS)
    assert database.balances() == [101]


@app.task(runs_in="asyncio", retry=NO_RETRY)
async def is_only_slow():
    await until("held")
    query("select pg_sleep(0.6)")


def test_query_is_given_up_only_at_the_limit_if_the_server_cannot_be_asked(monkeypatch):
    monkeypatch.setattr(django_lock_waits, "_SESSIONS", "select 1 / 0")
    holder = holds["asyncio"].enqueue("row")
    is_only_slow.enqueue().result(SECONDS)
    monkeypatch.setattr(django_lock_waits, "UNASKED_SECONDS", 0)
    with pytest.raises(JobFailed, match="a job of holds"):
        wants["asyncio"].enqueue("row").result(SECONDS)
    event("go").set()
    holder.result(SECONDS)


@pytest.mark.parametrize("is_too_long", [False, True])
def test_query_waits_for_the_lock_of_another_program_up_to_a_limit(database, monkeypatch, is_too_long):
    if is_too_long:
        monkeypatch.setattr(django_lock_waits, "UNKNOWN_HOLDER_SECONDS", 0)
    database.execute("select pg_advisory_lock(1)")
    neighbour, job = holds["asyncio"].enqueue("row"), wants["asyncio"].enqueue("advisory")
    if is_too_long:
        with pytest.raises(JobFailed, match=UNKNOWN_HOLDER):
            job.result(SECONDS)
    else:
        database.wait_for_lock_waiters(1)
        database.execute("select pg_sleep(0.7), pg_advisory_unlock(1)")
        job.result(SECONDS)
    event("go").set()
    neighbour.result(SECONDS)


@pytest.fixture
def short_limits(monkeypatch):
    monkeypatch.setattr(django_lock_waits, "UNKNOWN_HOLDER_SECONDS", 0.1)
    monkeypatch.setattr(django_lock_waits, "UNASKED_SECONDS", 0)


def hide_process_ids(monkeypatch):
    """A pooler gives its clients process ids that the server does not know."""
    monkeypatch.setattr(psycopg.ConnectionInfo, "backend_pid", -1)


@asynccontextmanager
async def lock_of_another_library():
    async with await psycopg.AsyncConnection.connect(user="shop", dbname="postgres") as session:
        await session.execute(f"set idle_in_transaction_session_timeout = '{SECONDS}s'")  # ends a deadlock
        await session.execute("update shop_account set cents = 110")
        yield session


async def deposit_a_cent():
    add(1)


@pytest.mark.usefixtures("short_limits")
@pytest.mark.parametrize("obstacle", [None, "pooler", "no connection", "another role"])
def test_lone_query_does_not_hang_the_loop_of_the_program(database, monkeypatch, tmp_path, obstacle):
    if obstacle == "pooler":
        hide_process_ids(monkeypatch)
    elif obstacle == "no connection":
        monkeypatch.setattr(django_lock_waits, "_SESSIONS", "select 1 / 0")
        monkeypatch.setattr(django_lock_waits, "LONGEST_WAIT_SECONDS", 0)
    elif obstacle == "another role":
        database.execute("create role clerk; grant all on shop_account to clerk")
        monkeypatch.setitem(connection.settings_dict["OPTIONS"], "options", "-c role=clerk")
    bank = App("bank")
    deposit = bank.task(runs_in="asyncio", retry=NO_RETRY)(deposit_a_cent)

    async def view():
        async with bank.node(tmp_path, profile="fast", workers=1), lock_of_another_library():
            with pytest.raises(JobFailed, match=UNKNOWN_HOLDER):
                await (await deposit.aenqueue()).aresult(SECONDS)

    asyncio.run(view())
    assert database.balances() == [110]


@pytest.mark.usefixtures("short_limits")
def test_later_jobs_do_not_wait_again_for_the_same_transaction(database, monkeypatch, tmp_path):
    bank = App("bank")
    deposit = bank.task(runs_in="asyncio", retry=NO_RETRY)(deposit_a_cent)

    async def view():
        async with bank.node(tmp_path, profile="fast", workers=1), lock_of_another_library() as session:
            for _ in range(2):
                with pytest.raises(JobFailed, match=UNKNOWN_HOLDER):
                    await (await deposit.aenqueue()).aresult(SECONDS)
                await session.execute("select 1")
                monkeypatch.setattr(django_lock_waits, "UNKNOWN_HOLDER_SECONDS", 2 * SECONDS)
            await session.commit()
            await session.execute("lock table shop_account")
            sessions = [
                django_lock_waits._Session(*row) for row in database.execute(django_lock_waits._SESSIONS)
            ]
            assert django_lock_waits._stalled.isdisjoint(each.transaction for each in sessions)

    asyncio.run(view())
    assert database.balances() == [110]


@app.task(runs_in="asyncio", retry=NO_RETRY)
async def waits_in_its_last_query():
    query("select pg_sleep(0.15)")
    after_first_query = time.monotonic()
    query("select 1")
    query("select pg_advisory_lock(1)")
    return after_first_query


def test_limits_count_from_the_start_of_each_query(database, monkeypatch):
    starts = []
    monkeypatch.setattr(
        django_lock_waits._PostgresCalls,
        "_blocks_others",
        lambda _, seconds: starts.append(time.monotonic() - seconds),
    )
    database.execute("select pg_advisory_lock(1)")
    job = waits_in_its_last_query.enqueue()
    database.wait_for_lock_waiters(1)
    starts.clear()
    wait_until(lambda: starts)
    database.execute("select pg_advisory_unlock(1)")
    assert starts[-1] > job.result(SECONDS)


@app.task(runs_in="asyncio", retry=NO_RETRY)
async def holds_the_lock_that_its_subtask_needs():
    async with lock_of_another_library():
        await asyncio.create_task(deposit_a_cent())


@pytest.mark.usefixtures("short_limits")
def test_query_does_not_hang_another_task_of_its_own_job():
    with pytest.raises(JobFailed, match=UNKNOWN_HOLDER):
        holds_the_lock_that_its_subtask_needs.enqueue().result(SECONDS)


@pytest.mark.usefixtures("short_limits")
@pytest.mark.parametrize("options", [{"runs_in": "asyncio"}, {}], ids=["asyncio", "second trio loop"])
def test_holder_gets_the_result_of_a_job_that_waits_behind_the_query(database, tmp_path, options):
    bank = App("bank")
    deposit = bank.task(retry=NO_RETRY, **options)(deposit_a_cent)

    @bank.task(**options)
    async def quote():
        return 7

    with bank.node(tmp_path, profile="fast", workers=2):
        database.execute(f"set idle_in_transaction_session_timeout = '{SECONDS}s'")  # ends a deadlock
        database.execute("begin; update shop_account set cents = 110")
        job = deposit.enqueue()
        database.wait_for_lock_waiters(1)
        assert quote.enqueue().result(SECONDS) == 7
        database.execute("commit")
        with pytest.raises(JobFailed, match=UNKNOWN_HOLDER):
            job.result(SECONDS)


@pytest.mark.usefixtures("short_limits")
@pytest.mark.parametrize("has_pooler", [False, True])
def test_query_waits_beyond_the_limit_for_a_holder_that_works(database, monkeypatch, has_pooler):
    if has_pooler:
        hide_process_ids(monkeypatch)
    neighbour, job = holds["asyncio"].enqueue("advisory"), waits_for_migration.enqueue()
    database.execute("""
        do $$ begin
            lock table shop_account;
            while not exists (select from pg_locks where not granted) loop perform pg_sleep(0.01); end loop;
            perform pg_sleep(0.7);
        end $$
    """)
    job.result(SECONDS)
    event("go").set()
    neighbour.result(SECONDS)
    assert database.balances() == [101]


@app.task(runs_in="asyncio", retry=NO_RETRY)
async def waits_for_migration():
    await until("held")
    locks = "select count(*) from pg_locks where relation = 'shop_account'::regclass"
    wait_until(lambda: query(f"{locks} and mode = 'AccessExclusiveLock'"))
    add(1)


@pytest.mark.parametrize("can_ask_server", [True, False])
def test_query_on_the_loop_of_the_worker_gives_up_before_the_lease_ends(
    database, monkeypatch, tmp_path, can_ask_server
):
    """A view or a sync task may hold the lock and call the App, which needs that loop."""
    monkeypatch.setattr(django_sync_orm, "SHORT_WAIT_SECONDS", 0)
    if not can_ask_server:
        monkeypatch.setattr(django_lock_waits, "_SESSIONS", "select 1 / 0")
        monkeypatch.setattr(django_lock_waits, "UNASKED_SECONDS", 0)
    bank, runs = App("bank"), []

    @bank.task(runs_in="trio", retry=NO_RETRY)
    async def deposit():
        runs.append(current_job.id)
        add(1)

    database.execute(f"set idle_in_transaction_session_timeout = '{SECONDS}s'")  # ends a deadlock
    database.execute("begin; update shop_account set cents = 110")
    with bank.node(tmp_path, workers=1, lease="3m") as node:
        monkeypatch.setattr(django_sync_orm, "LEASE_RESERVE_SECONDS", node.connection.lease_seconds - 0.2)
        with pytest.raises(JobFailed, match=r"cannot renew its lease.*enqueue_on_commit"):
            deposit.enqueue().result(SECONDS)
        database.execute("commit")
    assert (len(runs), database.balances()) == (1, [110])


@pytest.mark.parametrize(
    ("loop", "short_wait", "reserve"),
    [("trio", 0, 2), ("trio", SECONDS, 1000), ("asyncio", 0, 1000), (None, 0, 1000)],
    ids=["the lease is safe", "the wait is short", "asyncio", "second trio loop"],
)
def test_lone_query_keeps_waiting_for_a_lock(database, monkeypatch, tmp_path, loop, short_wait, reserve):
    monkeypatch.setattr(django_sync_orm, "SHORT_WAIT_SECONDS", short_wait)
    monkeypatch.setattr(django_sync_orm, "LEASE_RESERVE_SECONDS", reserve)
    monkeypatch.setattr(django_lock_waits, "UNKNOWN_HOLDER_SECONDS", 0)
    monkeypatch.setattr(django_lock_waits, "LONGEST_WAIT_SECONDS", 0)
    bank = App("bank")
    deposit = bank.task(runs_in=loop, retry=NO_RETRY)(deposit_a_cent)
    if loop == "asyncio":
        bank.on_worker_start(runs_in=loop)(sets_tenant)
    database.execute("begin; select * from shop_account for update")
    with bank.node(tmp_path, workers=1, lease="3m"):
        job = deposit.enqueue()
        database.wait_for_lock_waiters(1)
        time.sleep(0.7)  # The holder is idle.
        database.execute("commit")
        job.result(SECONDS)
    assert database.balances() == [101]


async def deposit_slowly():
    with transaction.atomic():
        add(1)
        await anyio.sleep(0.05)


@pytest.mark.parametrize(
    ("slots", "options"),
    [(1, {"retry": NO_RETRY}), (3, {"retry": NO_RETRY, "mutex": True}), (3, {"retry": Retry(base=0)})],
    ids=["one slot", "mutex", "retries"],
)
def test_each_remedy_lets_jobs_contend_for_a_row(database, tmp_path, slots, options):
    other = App("other")
    task = other.task(**options)(deposit_slowly)
    with other.node(tmp_path, profile="fast", workers=slots):
        other.results([task.enqueue() for _ in range(3)], SECONDS)
    assert database.balances() == [103]


@app.task(runs_in="asyncio", retry=NO_RETRY)
async def mixes_both_kinds(number):
    with transaction.atomic():
        Account.objects.create(pk=number)
        event(number).set()
        await until("go")
    await Account.objects.acount()


def test_more_jobs_than_the_pool_has_connections_await_in_transactions(database):
    jobs = {number: mixes_both_kinds.enqueue(number) for number in range(2, 12)}
    assert all(event(number).wait(SECONDS) for number in jobs)
    event("go").set()
    app.results(jobs.values(), SECONDS)
    assert len(database.balances()) == 11


@app.task(runs_in="asyncio", retry=NO_RETRY)
async def is_cancelled_at_its_end():
    await Account.objects.acount()
    busy = asyncio.ensure_future(sync_to_async(time.sleep)(0.1))
    await asyncio.sleep(0)
    asyncio.current_task().cancel()
    return busy.done()


def test_cancellation_does_not_keep_a_connection_from_returning_to_the_pool():
    with pytest.raises(JobFailed, match="CancelledError"):
        is_cancelled_at_its_end.enqueue().result(SECONDS)
    assert pool_stats()["pool_available"] == POOL_SIZE


tenant = threading.local()


async def reads_as_tenant(number):
    tenant.number = number
    query("select pg_sleep(0.01)")
    return tenant.number


tenant_tasks = on_both_loops(reads_as_tenant) | {"chosen": app.task(reads_as_tenant)}


@pytest.mark.parametrize("loop", tenant_tasks)
def test_no_other_job_runs_between_two_awaits(loop):
    jobs = app.enqueue_many([tenant_tasks[loop].call(number) for number in range(5)])
    assert app.results(jobs, SECONDS) == [*range(5)]


@app.task(runs_in="asyncio", retry=NO_RETRY)
async def uses_greenlets():
    return await greenlet_spawn(lambda: [await_only(asyncio.sleep(0, each)) for each in (1, 2)])


def test_greenlets_of_sqlalchemy_work():
    assert uses_greenlets.enqueue().result(SECONDS) == [1, 2]


@app.task(retry=NO_RETRY)
async def never_awaits():
    add(1)
    async_to_sync(anyio.sleep)(0)


def test_task_that_did_not_ask_for_trio_does_not_block_the_loop_of_the_worker(database, caplog):
    database.execute("begin; select * from shop_account for update")
    job = never_awaits.enqueue()
    database.wait_for_lock_waiters(1)
    behind = never_awaits.enqueue()
    assert [each.enqueue().result(SECONDS) for each in ping.values()] == ["pong", "pong"]
    behind.delete()
    wait_until(lambda: f"stopping job {behind.id}" in caplog.text)
    database.execute("commit")
    app.results([job, never_awaits.enqueue()], SECONDS)
    assert database.balances() == [102]


@pytest.mark.parametrize("has_timeout", [False, True])
def test_job_behind_a_blocked_loop_returns_to_its_queue_and_keeps_its_attempt(
    database, monkeypatch, has_timeout
):
    monkeypatch.setattr(second_trio_loop, "TURN_SECONDS", SECONDS if has_timeout else 0.1)
    database.execute("begin; select * from shop_account for update")
    job = never_awaits.enqueue()
    database.wait_for_lock_waiters(1)
    behind = never_awaits.using(timeout=0.1 if has_timeout else None).enqueue()
    wait_until(lambda: behind.state() == "Scheduled")
    database.execute("commit")
    app.results([job, behind], SECONDS)
    assert database.balances() == [102]


def test_later_job_does_not_wait_as_long_for_a_loop_that_is_known_to_be_blocked(database, monkeypatch):
    database.execute("begin; select * from shop_account for update")
    jobs = [never_awaits.enqueue()]
    database.wait_for_lock_waiters(1)
    for seconds in (0.1, 2 * SECONDS):
        monkeypatch.setattr(second_trio_loop, "TURN_SECONDS", seconds)
        jobs.append(never_awaits.enqueue())
        wait_until(lambda: jobs[-1].state() == "Scheduled")
    database.execute("commit")
    app.results(jobs, SECONDS)
    assert database.balances() == [103]


@app.task(retry=NO_RETRY)
async def takes_a_number():
    events.setdefault("order", []).append(current_job.id)


def test_jobs_begin_on_the_second_trio_loop_in_the_order_in_which_they_reach_it(monkeypatch):
    reached, run = [], executor.run_on_second_trio_loop
    monkeypatch.setattr(
        executor,
        "run_on_second_trio_loop",
        lambda job, start: reached.append(job.grant.job_id) or run(job, start),
    )
    app.results(app.enqueue_many([takes_a_number] * 60), SECONDS)
    assert events["order"] == reached


class SetsTenant(Filter):
    def performing(self, attempt):
        tenant.number = 7


async def sets_tenant():
    tenant.number = 7


async def reads_tenant():
    return tenant.number


@pytest.mark.parametrize("setter", ["filter", "start hook", "trio program"])
def test_task_stays_in_the_thread_of_the_code_that_prepares_it(tmp_path, setter):
    other = App("other")
    task = other.task(retry=NO_RETRY, filters=[SetsTenant()] * (setter == "filter"))(reads_tenant)
    if setter == "start hook":
        other.on_worker_start(sets_tenant)

    async def program():
        await sets_tenant()
        async with other.node(tmp_path, profile="fast", workers=1):
            return await (await task.aenqueue()).aresult(SECONDS)

    assert anyio.run(program, backend="trio" if setter == "trio program" else "asyncio") == 7


@pytest.mark.parametrize("hook", ["performing", "performed", "electing", "applied"])
def test_only_the_filters_of_a_task_keep_it_in_their_thread(hook):
    other, own = App("other"), type("Own", (Filter,), {hook: lambda self, _: None})()
    filtered, plain = other.task(name="filtered", filters=[own])(reads_tenant), other.task(reads_tenant)
    assert (filtered.only_avoids_asyncio, plain.only_avoids_asyncio) == (False, True)
    other.add_filter(own)
    assert not plain.only_avoids_asyncio


@app.task(retry=NO_RETRY, timeout=0.2)
async def starts_a_loop_and_hangs():
    async_to_sync(anyio.sleep)(0)
    assert threading.current_thread().name == "quorker-trio-tasks"
    await anyio.sleep_forever()


def test_timeout_stops_a_task_on_the_second_trio_loop():
    with pytest.raises(JobFailed, match="JobTimeout") as failed:
        starts_a_loop_and_hangs.enqueue().result(SECONDS)
    assert "await anyio.sleep_forever()" in failed.value.trace


@on_both_loops
async def waits_with_a_timeout(awaits_inside):
    with anyio.move_on_after(0.01) as scope, transaction.atomic():
        add(1)
        if awaits_inside:
            await anyio.sleep_forever()
    await anyio.sleep(0.001)
    return scope.cancelled_caught


@pytest.mark.parametrize("awaits_inside", [False, True])
def test_cancellation_during_a_query_arrives_at_the_next_await(database, loop, awaits_inside):
    database.execute("begin; select * from shop_account for update")
    job = waits_with_a_timeout[loop].enqueue(awaits_inside)
    database.wait_for_lock_waiters(1)
    database.execute("select pg_sleep(0.05); commit")
    assert job.result(SECONDS) == awaits_inside
    assert database.balances() == [100 if awaits_inside else 101]


@app.task(runs_in="asyncio", retry=NO_RETRY)
async def is_deleted_while_it_waits():
    try:
        with transaction.atomic():
            add(1)
            await anyio.sleep_forever()
    finally:
        event("stopped").set()


def test_job_that_is_deleted_while_it_waits_for_a_lock_rolls_back(database):
    database.execute("begin; select * from shop_account for update")
    job = is_deleted_while_it_waits.enqueue()
    database.wait_for_lock_waiters(1)
    job.delete()
    ping["trio"].enqueue().result(SECONDS)
    database.execute("commit")
    assert event("stopped").wait(SECONDS)
    assert database.balances() == [100]


# ---------------------------------------- transactions


@on_both_loops
async def writes_in_a_thread():
    with transaction.atomic():
        await anyio.to_thread.run_sync(add_and_close)


def add_and_close():
    try:
        add(-30)
    finally:
        connection.close()


@app.task(runs_in="asyncio", retry=NO_RETRY)
async def writes_with_async_method():
    with transaction.atomic():
        await Account.objects.aupdate(cents=70)


def test_write_that_would_escape_its_block_is_refused(database):
    for task in (writes_with_async_method, *writes_in_a_thread.values()):
        assert "would not be in the transaction" in refusal_of(task)
    assert database.balances() == [100]


@app.task(runs_in="asyncio", retry=NO_RETRY)
async def uses_every_kind_in_turn():
    with transaction.atomic():
        add(1)
    await Account.objects.aupdate(cents=models.F("cents") + 1)
    await sync_to_async(transaction.atomic()(add))(1)
    return Account.objects.get().cents


def test_async_methods_work_outside_of_blocks():
    assert uses_every_kind_in_turn.enqueue().result(SECONDS) == 103


@on_both_loops
async def writes_in_subtasks(fails):
    async def create(number):
        await anyio.lowlevel.checkpoint()
        Account.objects.get_or_create(pk=number)
        with suppress(IntegrityError), transaction.atomic():
            add(1000)
            Account.objects.create(pk=1)

    with suppress(KeyError), transaction.atomic():
        transaction.on_commit(lambda: add(1))
        async with anyio.create_task_group() as group:
            for number in (2, 3, 3, 4):
                group.start_soon(create, number)
        if fails:
            raise KeyError


@pytest.mark.parametrize(("fails", "balances"), [(False, [101, 0, 0, 0]), (True, [100])])
def test_subtasks_write_in_the_block_that_surrounds_them(database, loop, fails, balances):
    writes_in_subtasks[loop].enqueue(fails).result(SECONDS)
    assert database.balances() == balances


@on_both_loops
async def has_blocks_side_by_side():
    refused = []

    async def first():
        with suppress(KeyError), transaction.atomic():
            add(1)
            event("inside").set()
            await until("tried")
            raise KeyError

    async def second():
        await until("inside")
        try:
            add(10)
        except SynchronousOnlyOperation as error:
            refused.append(str(error))
        event("tried").set()

    async with anyio.create_task_group() as group:
        group.start_soon(first)
        group.start_soon(second)
    add(100)
    return refused


def test_subtask_does_not_join_the_transaction_of_another_subtask(database, loop):
    (refusal,) = has_blocks_side_by_side[loop].enqueue().result(SECONDS)
    assert "the query would join that transaction" in refusal
    assert database.balances() == [200]


# ---------------------------------------- the rest of the program


@on_both_loops
async def reads_in_every_way():
    Account.objects.bulk_create(Account(number, number) for number in (2, 3))
    found = []
    for account in Account.objects.order_by("pk").iterator(chunk_size=1):
        found.append(account.cents)
        await anyio.lowlevel.checkpoint()
    with connection.cursor() as cursor:
        cursor.execute("select id from shop_account order by id")
        return [found, [number for (number,) in cursor], connection.introspection.table_names()]


def test_cursors_and_introspection_work(loop):
    assert reads_in_every_way[loop].enqueue().result(SECONDS) == [
        [100, 2, 3],
        [1, 2, 3],
        ["shop_account", "shop_entry"],
    ]


@app.on_worker_start(runs_in="asyncio")
async def open_client():
    from_start_hook["loop"] = asyncio.get_running_loop()


@app.task(runs_in="asyncio", retry=NO_RETRY)
async def shares_the_loop():
    async def read():
        return Account.objects.get().cents

    async with asyncio.timeout(SECONDS):
        balances = await asyncio.gather(read(), asyncio.wait_for(read(), SECONDS))
    return balances, asyncio.get_running_loop() is from_start_hook["loop"]


def test_job_that_calls_the_sync_orm_can_use_what_a_start_hook_has_opened():
    assert list(shares_the_loop.enqueue().result(SECONDS)) == [[100, 100], True]


@app.step(timeout=SECONDS)
async def deposit_once():
    with transaction.atomic():
        await anyio.lowlevel.checkpoint()
        add(1)


async def deposit_twice():
    await deposit_once()
    await current_job.asleep(0.01)
    await deposit_once()


workflows = {
    loop: app.task(name=f"workflow.{loop}", runs_in=loop, durable=True)(deposit_twice)
    for loop in ("asyncio", "trio")
}


def test_steps_of_a_durable_job_call_the_sync_orm(database, loop):
    workflows[loop].enqueue().result(SECONDS)
    assert database.balances() == [102]


@app.task(runs_in="asyncio", retry=NO_RETRY)
async def queries_in_a_callback():
    def query():
        with pytest.raises(SynchronousOnlyOperation):
            add(1)
        event("refused").set()

    asyncio.get_running_loop().call_soon(query)
    await until("refused")


def test_djangos_own_check_is_still_in_force(database):
    queries_in_a_callback.enqueue().result(SECONDS)
    assert database.balances() == [100]


# ---------------------------------------- transactions in the thread of sync_to_async


@asynccontextmanager
async def atomic_in_thread():
    await sync_to_async((block := transaction.atomic()).__enter__)()
    try:
        yield
    finally:
        await sync_to_async(block.__exit__)(*sys.exc_info())


async def try_sync_calls():
    execute = connection.cursor().execute
    execute("-- a read\n/* too */ with one as (select 1) select * from one")
    for call in (
        lambda: add(1),
        lambda: execute("-- select\nwith gone as (delete from shop_account) select 1"),
        lambda: transaction.on_commit(event("committed").set),
    ):
        with pytest.raises(SynchronousOnlyOperation, match="through sync_to_async too"):
            call()
    assert Account.objects.count() == 1


@app.task(runs_in="asyncio", retry=NO_RETRY)
async def calls_sync_orm_in_transactions_of_its_thread():
    async with atomic_in_thread():
        await try_sync_calls()
        await sync_to_async(add)(10)
    await sync_to_async(transaction.atomic(lambda: async_to_sync(try_sync_calls)()))()
    add(100)


def test_sync_write_cannot_escape_a_transaction_of_sync_to_async(database, caplog):
    calls_sync_orm_in_transactions_of_its_thread.enqueue().result(SECONDS)
    assert (database.balances(), event("committed").is_set()) == ([210], False)
    assert caplog.text.count("is not part of the transaction") == 1


@app.task(runs_in="asyncio", retry=NO_RETRY)
async def writes_beside_a_transaction_of_its_thread():
    async def hold():
        async with atomic_in_thread():
            event("open").set()
            await until("written")

    async with atomic_in_thread():
        pass
    holder = asyncio.create_task(hold())
    await until("open")
    add(1)
    event("written").set()
    await holder


def test_transaction_of_another_subtask_does_not_refuse_a_sync_write(database):
    writes_beside_a_transaction_of_its_thread.enqueue().result(SECONDS)
    assert database.balances() == [101]
