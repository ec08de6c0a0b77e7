"""The relay uses the settings of the program's engine, but not its connections."""

import asyncio
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import Session

from quorker import InvalidInput
from quorker.contrib.sqlalchemy import Outbox

pytestmark = pytest.mark.slow


@pytest.fixture
def engine(postgres):
    url = f"postgresql+psycopg://shop@/postgres?host={postgres.directory}"
    made = sa.create_engine(url, pool_size=1, max_overflow=0, pool_timeout=1)
    yield made
    made.dispose()


def sql(engine, text):
    with engine.begin() as connection:
        result = connection.exec_driver_sql(text)
        return result.scalar() if result.returns_rows else None


def test_relay_has_the_listeners_of_the_engine_and_leaves_its_connections_alone(app, engine):
    @sa.event.listens_for(engine, "connect")
    def make_serializable(connection, _):
        connection.execute("set session characteristics as transaction isolation level serializable")
        connection.commit()

    sql(engine, "create schema orders")
    sa.event.listen(
        engine, "begin", lambda connection: connection.exec_driver_sql("set search_path = orders")
    )
    (outbox := Outbox(app, engine, sa.MetaData())).table.create(engine)
    with outbox.open_table() as table:
        assert table.read(1, ()) == []
        assert sql(engine, "show transaction_isolation") == "serializable"
        with engine.connect():  # The program uses its whole pool.
            assert table.read(1, ()) == []


def test_relay_drops_a_connection_that_was_read_only(app, engine):
    (outbox := Outbox(app, engine, sa.MetaData())).table.create(engine)
    sql(engine, "alter role shop set default_transaction_read_only = on")
    with pytest.raises(sa.exc.InternalError, match="read-only"), outbox.open_table() as table:
        table.delete([])
    sql(engine, "alter role shop reset default_transaction_read_only")
    with outbox.open_table() as table:
        table.delete([])


def test_only_a_test_relays_from_another_schema_to_which_it_wrote(app, engine):
    @app.task
    def note(value): ...

    def add(schema):
        with engine.begin() as connection:
            outbox.table.create(connection.execution_options(schema_translate_map={None: schema}))
            outbox.add(connection, note, schema)

    outbox = Outbox(app, engine, sa.MetaData())
    sql(engine, "create schema tests")
    add("public")
    with app.testing() as quorker:
        add("tests")
        assert [job.args for job in quorker.jobs()] == [("tests",)]
    assert sql(engine, "select count(*) from quorker_outbox") == 1
    sql(engine, "create schema acme")
    with pytest.raises(InvalidInput, match="into the schema 'acme', but workers read only 'public'"):
        add("acme")


@pytest.mark.parametrize(
    ("schema", "of_outbox", "of_session"), [(None, {None: "acme"}, {}), ("acme", {}, {"acme": None})]
)
def test_row_in_the_default_schema_is_refused_if_workers_read_another(
    app, engine, schema, of_outbox, of_session
):
    @app.task
    def note(): ...

    outbox = Outbox(app, engine.execution_options(schema_translate_map=of_outbox), sa.MetaData(schema=schema))
    with engine.execution_options(schema_translate_map=of_session).begin() as connection:
        outbox.table.create(connection)
        with pytest.raises(InvalidInput, match="without a schema, but workers read only 'acme'"):
            outbox.add(connection, note)


def test_schema_that_a_session_gives_to_each_statement_counts(app, engine):
    @app.task
    def note(): ...

    def add(outbox):
        with Session(engine) as session:
            sa.event.listen(session, "do_orm_execute", lambda each: each.update_execution_options(**in_acme))
            outbox.add(session, note)
            session.commit()

    in_acme = {"schema_translate_map": {None: "acme"}}
    outbox = Outbox(app, engine.execution_options(**in_acme), sa.MetaData())
    sql(engine, "create schema acme")
    outbox.table.create(engine.execution_options(**in_acme))
    add(outbox)
    with pytest.raises(InvalidInput, match="into the schema 'acme', but workers read only 'public'"):
        add(Outbox(app, engine, sa.MetaData()))
    assert sql(engine, "select count(*) from acme.quorker_outbox") == 1


@pytest.mark.parametrize(("scope", "expected"), [("session", [("of the test",)]), ("local", [])])
def test_a_test_with_its_own_search_path_leaves_the_real_rows(app, engine, scope, expected):
    @app.task
    def note(value): ...

    outbox = Outbox(app, engine, sa.MetaData())
    with engine.begin() as connection:
        outbox.table.create(connection)
        outbox.add(connection, note, "real")
    with app.testing() as quorker:
        with engine.begin() as connection:
            connection.exec_driver_sql(f"create schema tests; set {scope} search_path = tests")
            outbox.table.create(connection)
            outbox.add(connection, note, "of the test")
        assert [job.args for job in quorker.jobs()] == expected
    assert sql(engine, "select count(*) from public.quorker_outbox") == 1


@pytest.mark.parametrize("database", ["sqlite", "postgres"])
def test_async_fixture_of_the_examples(tmp_path, request, database):
    shutil.copytree(Path(__file__).parents[3] / "examples/outbox/async_fixture", tmp_path, dirs_exist_ok=True)
    variables = {"DATABASE_URL": f"sqlite+aiosqlite:///{tmp_path}/real.db"}
    if database == "postgres":
        folder = request.getfixturevalue("postgres").directory
        variables["TEST_DATABASE_URL"] = f"postgresql+asyncpg://shop@/postgres?host={folder}"
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-Werror"],
        cwd=tmp_path, env=os.environ | variables, capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert (done.returncode, "1 passed" in done.stdout) == (0, True), done.stdout
    assert not (tmp_path / "real.db").exists()


def test_relay_of_a_test_leaves_the_only_connection_of_asyncpg_to_its_loop(app, postgres):
    @app.task
    def note(value): ...

    url = f"postgresql+asyncpg://shop@/postgres?host={postgres.directory}"
    outbox = Outbox(app, create_async_engine(url), sa.MetaData())

    async def add_and_drain(quorker):
        of_test = create_async_engine(url, poolclass=sa.StaticPool)
        async with of_test.begin() as connection:
            await connection.run_sync(outbox.table.create)
            await outbox.aadd(connection, note, 7)
        assert await quorker.adrain() == 1
        await of_test.dispose()

    with app.testing() as quorker:
        asyncio.run(add_and_drain(quorker))
