"""Implements the transactional outbox for SQLAlchemy. docs/outbox.md describes how to use it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Generator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, ParamSpec, TypeAlias, overload

import sqlalchemy as sa
from sqlalchemy.orm import Session, scoped_session

from quorker.contrib.commits import as_call
from quorker.jobs import Call
from quorker.outbox import POLL_SECONDS, REMEMBER_SECONDS, ROW_VERSION, TABLE_NAME, BaseOutbox, Row, Summary
from quorker.runtime.frameworks import is_sqlite_in_memory
from quorker.tasks import AppHost, Task
from quorker.values.checks import Duration
from quorker_core.errors import InvalidInput

if TYPE_CHECKING:  # SQLAlchemy's asyncio extension needs greenlet, which sync programs may lack.
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine, AsyncSession, async_scoped_session

P = ParamSpec("P")
SyncSession: TypeAlias = Session | scoped_session[Any] | sa.Connection
AnyAsyncSession: TypeAlias = "AsyncSession | async_scoped_session[Any] | AsyncConnection"
_Execute: TypeAlias = Callable[[sa.Executable], Sequence[Any]]
_SYNC: tuple[type, ...] = (Session, scoped_session, sa.Connection)


class Outbox(BaseOutbox):
    """Stores jobs in the transaction of an SQLAlchemy session. The workers of `app` enqueue them
    after the commit, so create the outbox in a module that the workers import.

    Args:
        app: The App whose workers relay the rows.
        engine: The sync or async engine of the table's database. A worker uses its settings, but
            not its connections.
        metadata: The `MetaData` to which the table is added, for `create_all` and Alembic.
        name: The name of the table.
        poll: How long a worker waits before it looks for new rows again.
        remember: How long the cluster recognizes a row that is sent again after a crash.
    """

    def __init__(
        self,
        app: AppHost,
        engine: sa.Engine | AsyncEngine,
        metadata: sa.MetaData,
        *,
        name: str = TABLE_NAME,
        poll: Duration = POLL_SECONDS,
        remember: Duration = REMEMBER_SECONDS,
    ) -> None:
        if not isinstance(getattr(engine, "sync_engine", engine), sa.Engine) or not hasattr(engine, "pool"):
            raise InvalidInput(f"Outbox(engine) is {engine!r}: give an Engine or an AsyncEngine")
        if not isinstance(metadata, sa.MetaData):  # pyright: ignore[reportUnnecessaryIsInstance]  # Callers can pass anything.
            raise InvalidInput(f"Outbox(metadata) is {metadata!r}: give a MetaData, such as Base.metadata")
        super().__init__(app, name, poll, remember)
        self.has_one_connection = isinstance(engine.pool, sa.StaticPool)
        self._engine = engine if isinstance(engine, sa.Engine) else engine.sync_engine
        self.table = sa.Table(
            name,
            metadata,
            sa.Column("id", sa.BigInteger().with_variant(sa.Integer(), "sqlite"), primary_key=True),
            sa.Column("row_key", sa.String(32), nullable=False),
            sa.Column("version", sa.Integer(), nullable=False),
            sa.Column("added_ms", sa.BigInteger(), nullable=False),
            sa.Column("task", sa.Text(), nullable=False),
            sa.Column("tenant", sa.Text(), nullable=False),
            sa.Column("jobs", sa.LargeBinary(), nullable=False),
            sa.Column("problem", sa.Text()),
            keep_existing=True,
        )

    @overload
    def add(self, session: SyncSession, task: Task[P, Any], /, *args: P.args, **kwargs: P.kwargs) -> None: ...
    @overload
    def add(self, session: SyncSession, task: Call[Any], /) -> None: ...
    def add(
        self, session: SyncSession, task: Task[P, Any] | Call[Any], /, *args: P.args, **kwargs: P.kwargs
    ) -> None:
        """Insert a row that becomes a job if the transaction of the session or connection commits.
        `task` can also be a call or a chain, without further arguments. This needs no cluster.

        Raises `BadPayload` for wrong arguments, and `InvalidInput` for an option that a row cannot
        keep.
        """
        if not isinstance(session, _SYNC):
            raise InvalidInput(
                f"outbox.add needs a Session or a Connection, but got {type(session).__name__}: "
                f"with an AsyncSession, write `await outbox.aadd(session, ...)`"
            )
        row = self._new_row(as_call(task, args, kwargs))
        self._on_inserted(session.execute(self.table.insert(), row._asdict()))

    @overload
    async def aadd(
        self, session: AnyAsyncSession, task: Task[P, Any], /, *args: P.args, **kwargs: P.kwargs
    ) -> None: ...
    @overload
    async def aadd(self, session: AnyAsyncSession, task: Call[Any], /) -> None: ...
    async def aadd(
        self, session: AnyAsyncSession, task: Task[P, Any] | Call[Any], /, *args: P.args, **kwargs: P.kwargs
    ) -> None:
        """Like `add`, for an `AsyncSession` or an `AsyncConnection`."""
        if isinstance(session, _SYNC) or not hasattr(session, "execute"):
            raise InvalidInput(
                f"outbox.aadd needs an AsyncSession or an AsyncConnection, but got {type(session).__name__}: "
                f"with a Session, write `outbox.add(session, ...)`"
            )
        row = await self._anew_row(as_call(task, args, kwargs))
        self._on_inserted(await session.execute(self.table.insert(), row._asdict()))

    def _on_inserted(self, result: Any) -> None:
        """In a test, note where the row is, because the test's session may have another engine."""
        if self._app.is_under_test:
            connection: sa.Connection = result.connection
            schemas = connection.get_execution_options().get("schema_translate_map")
            place = connection.engine.pool, connection.schema_for_object(self.table)
            engine = connection.engine.execution_options(schema_translate_map=schemas)
            self.tables_of_test[place] = partial(_open_table, self.table, engine)

    def open_table(self) -> AbstractContextManager[_Table]:
        """Provide the table to a relay."""
        return _open_table(self.table, self._engine)


@contextmanager
def _open_table(table: sa.Table, engine: sa.Engine) -> Generator[_Table]:
    """Provide the table on a pool of its own. The relay changes the isolation level of its
    connection, and an async connection belongs to one event loop. An error ends the block, and so
    closes a connection that may be useless, as after a failover."""
    with _on_asyncio(engine) if engine.dialect.is_async else _in_this_thread(engine) as execute:
        yield _Table(table, execute)


@contextmanager
def _in_this_thread(engine: sa.Engine) -> Generator[_Execute]:
    if _must_share_pool(engine):
        yield partial(_execute_on, engine.connect)
        return
    if not getattr(engine.dialect, "server_version_info", None):
        engine.connect().close()  # Only the engine's own pool makes other threads wait for its set-up.
    pool = engine.pool.recreate()
    try:  # A new engine would lack the listeners of this one, which may choose a schema or a role.
        yield partial(_execute_on, lambda: sa.Connection(engine, pool.connect()))
    finally:
        pool.dispose()


@contextmanager
def _on_asyncio(engine: sa.Engine) -> Generator[_Execute]:
    from sqlalchemy.ext.asyncio import AsyncEngine, create_async_engine

    if _must_share_pool(engine):
        own = AsyncEngine(engine.execution_options())  # An engine can have only one async wrapper.
    else:
        options = engine.get_execution_options()
        own = create_async_engine(engine.url, pool=engine.pool.recreate(), execution_options=options)
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        try:
            yield lambda statement: runner.run(_aexecute_on(own, statement))
        finally:
            if not _must_share_pool(engine):
                runner.run(own.dispose())


def _must_share_pool(engine: sa.Engine) -> bool:
    """Return whether a new connection may not find the database, as with SQLite in memory."""
    return engine.name == "sqlite" and (isinstance(engine.pool, sa.StaticPool) or is_sqlite_in_memory(engine))


def _execute_on(connect: Callable[[], sa.Connection], statement: sa.Executable) -> Sequence[Any]:
    with connect() as connection:
        return _execute(connection, statement)


async def _aexecute_on(engine: AsyncEngine, statement: sa.Executable) -> Sequence[Any]:
    async with engine.connect() as connection:
        return await connection.run_sync(_execute, statement)


def _execute(connection: sa.Connection, statement: sa.Executable) -> Sequence[Any]:
    if connection.dialect.name != "sqlite":  # Programs often set up SQLite's transactions by hand.
        connection.execution_options(isolation_level="AUTOCOMMIT")
    with connection.begin():
        result = connection.execute(statement)
        return result.all() if result.returns_rows else []


class _Table:
    """Implements `OutboxTable`."""

    def __init__(self, table: sa.Table, execute: _Execute) -> None:
        self._table = table
        self._execute = execute

    def read(self, count: int, except_tenants: Collection[str]) -> list[Row]:
        columns = self._table.c
        query = sa.select(*(columns[name] for name in Row._fields)).order_by(columns.id).limit(count)
        query = query.where(columns.problem.is_(None), columns.version <= ROW_VERSION)
        if except_tenants:
            query = query.where(columns.tenant.not_in([*except_tenants]))
        return [Row(*values) for values in self._execute(query)]

    def delete(self, rows: Sequence[Row]) -> None:
        self._execute(self._table.delete().where(self._is_among(rows)))

    def set_aside(self, row: Row, problem: str) -> None:
        self._execute(self._table.update().where(self._is_among([row])).values(problem=problem))

    def summary(self) -> Summary:
        columns = self._table.c
        oldest = sa.func.min(sa.case((columns.problem.is_(None), columns.added_ms)))
        query = sa.select(oldest, sa.func.count(columns.problem), sa.func.max(columns.version))
        return Summary(*self._execute(query)[0])

    def _is_among(self, rows: Sequence[Row]) -> sa.ColumnElement[bool]:
        columns = self._table.c
        return columns.id.in_([row.id for row in rows]) & columns.row_key.in_([row.row_key for row in rows])
