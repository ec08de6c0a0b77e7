"""A pytest fixture for an outbox on async SQLAlchemy. It uses the pytest plugin of anyio.

    cd examples/outbox/async_fixture
    python -m pytest

The fixture points the sessions of `shop.py` at a test database, in which the test really commits.
It needs `NullPool`, because jobs run on another event loop than the test, and a pooled connection
of asyncpg would fail there with "attached to a different loop".
"""

import os

import pytest
import shop
from sqlalchemy import NullPool
from sqlalchemy.ext.asyncio import create_async_engine


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture
async def jobs(tmp_path):
    url = os.environ.get("TEST_DATABASE_URL", f"sqlite+aiosqlite:///{tmp_path}/test.db")
    engine = create_async_engine(url, poolclass=NullPool)
    async with engine.begin() as connection:
        await connection.run_sync(shop.Base.metadata.drop_all)
        await connection.run_sync(shop.Base.metadata.create_all)
    shop.sessions.configure(bind=engine)
    with shop.app.testing() as quorker:
        yield quorker
    shop.sessions.configure(bind=shop.engine)


@pytest.mark.anyio
async def test_order_is_invoiced(jobs):
    await shop.check_out(7)
    await jobs.adrain()
    async with shop.sessions() as session:
        assert (await session.get_one(shop.Order, 7)).is_invoiced
