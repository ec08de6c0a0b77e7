"""Places orders with an async session of SQLAlchemy."""

import asyncio

import sqlalchemy as sa
from jobs import app, fulfil, with_traps
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from quorker.contrib.sqlalchemy import Outbox
from quorker.contrib.sqlalchemy_outbox import _Table

engine = create_async_engine("postgresql+psycopg://shop@/postgres")
metadata = sa.MetaData()
outbox = Outbox(app, engine, metadata, name="sqlalchemy_outbox")
runner = asyncio.Runner()
_Table.delete = with_traps("sqlalchemy", _Table.delete)


def create_table():
    async def create():
        async with engine.begin() as connection:
            await connection.run_sync(metadata.create_all)

    runner.run(create())


async def aplace(order, commits):
    async with AsyncSession(engine) as session:
        await session.execute(sa.text("insert into orders values (:order)"), {"order": order})
        await outbox.aadd(session, fulfil, order)
        await (session.commit() if commits else session.rollback())


def place(order, commits):
    try:
        runner.run(aplace(order, commits))
    except sa.exc.DBAPIError as error:
        raise ConnectionError from error
