"""An app with an in-memory store and a manual clock."""

import importlib
import math
import sys
import tempfile
from collections.abc import AsyncGenerator, Callable, Iterator, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from pathlib import Path
from types import ModuleType

import pytest

from quorker import App, OpenConnection
from quorker.connection_context import attach
from quorker.options import WorkerSettings
from quorker.runtime import importing
from quorker.testing import AppUnderTest
from quorker_transport.member.memory import MemoryStore
from tests.support.postgres import Postgres, find_programs

Serve = Callable[..., AbstractAsyncContextManager[OpenConnection]]
Members = Callable[[Mapping[int, App], Mapping[int, str]], AbstractAsyncContextManager[None]]


@pytest.fixture(autouse=True)
def _unchanged_code(monkeypatch: pytest.MonkeyPatch) -> None:  # pyright: ignore[reportUnusedFunction]
    """Keeps imports of modules written by earlier tests from counting as changed app code."""
    monkeypatch.setattr(importing, "_BEGAN", math.inf)


@pytest.fixture
def app() -> App:
    return App("test")


@pytest.fixture
def quorker(app: App) -> Iterator[AppUnderTest]:
    with app.testing() as under_test:
        yield under_test


@pytest.fixture
def memory() -> MemoryStore:
    return MemoryStore()


@pytest.fixture
def serve(memory: MemoryStore) -> Serve:
    """`async with serve(app, workers=4):` attaches the app to the store in memory."""

    @asynccontextmanager
    async def serving(
        app: App, workers: int = 4, queues: tuple[str, ...] | None = None, grace: float = 15.0
    ) -> AsyncGenerator[OpenConnection]:
        connection = memory.connect()
        async with attach(app, connection, WorkerSettings(workers, queues, grace)) as attached:
            yield attached
        await connection.close()

    return serving


@pytest.fixture
def members(tmp_path: Path) -> Members:
    """`async with members(apps, addresses):` runs an app for each number as a member without
    workers."""

    @asynccontextmanager
    async def running(apps: Mapping[int, App], addresses: Mapping[int, str]) -> AsyncGenerator[None]:
        async with AsyncExitStack() as stack:
            for node_id, own in apps.items():
                connection = own.node(
                    tmp_path / str(node_id),
                    node_id=node_id,
                    listen=addresses[node_id],
                    members=addresses,
                    rejoin_if_empty=False,  # The members open one by one.
                    profile="fast",
                    workers=0,
                )
                await stack.enter_async_context(connection)
            yield

    return running


@pytest.fixture
def sync_functions(monkeypatch: pytest.MonkeyPatch) -> ModuleType:
    """The module `sync_functions`, importable by worker processes too."""
    monkeypatch.setattr(sys, "path", [str(Path(__file__).with_name("worker")), *sys.path])
    return importlib.import_module("sync_functions")


@pytest.fixture
def postgres():
    if (programs := find_programs()) is None:
        pytest.skip("PostgreSQL is not installed")
    with tempfile.TemporaryDirectory(prefix="quorker-postgres-") as folder:
        Path(folder).chmod(0o711)
        server = Postgres(programs, Path(folder, "postgres"))
        try:
            server.start()
            yield server
        finally:
            server.stop("immediate")
