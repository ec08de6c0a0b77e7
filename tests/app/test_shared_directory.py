"""Processes that share a data directory: one is the member, another takes over when it stops."""

import os
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import psutil
import pytest
import trio

from quorker import App
from quorker.cli import main
from quorker.client.gateway import QueryRequest
from quorker.members.loopback_addresses import free_addresses
from quorker_core.errors import ConfigurationError
from quorker_jepsen_like.waiting import poll, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.trio]
PATIENCE = 60


def make_app(name: str = "test") -> App:
    app = App(name)

    @app.task
    async def double(x: int) -> int:
        return 2 * x

    @app.task(queue="slow")
    async def sleep_long() -> None:
        await trio.sleep_forever()

    return app


def double(app: App) -> Any:
    return app.tasks["double"]


async def test_second_process_uses_the_member_of_the_first(tmp_path: Path) -> None:
    first, second = make_app(), make_app()
    with trio.fail_after(PATIENCE):
        async with (
            first.node(tmp_path, profile="fast", workers=0) as owner,
            second.node(tmp_path, profile="fast", workers=2) as sharer,
        ):
            assert owner.address
            assert (sharer.address, sharer.node_id) == ("", 1)
            job = await double(first).aenqueue(4)
            assert await second.job(job.id).aresult() == 8
            assert (await sharer.astatus()).node_id == 1


async def test_another_process_takes_over_when_the_member_stops(tmp_path: Path) -> None:
    first, second, third = make_app(), make_app(), make_app()
    with trio.fail_after(PATIENCE):
        async with (
            closable(first, tmp_path) as stop_first,
            second.node(tmp_path, profile="fast", workers=2) as heir,
            third.node(tmp_path, profile="fast", workers=0) as other,
        ):
            running = await second.tasks["sleep_long"].aenqueue()
            await wait_until_running(second, running.id)
            stop_first.set()
            await wait_until(lambda: heir.address or other.address, "somebody else is the member")
            jobs = [await double(app).aenqueue(x) for x, app in enumerate((second, third))]
            assert [await job.aresult() for job in jobs] == [0, 2]
            assert not (heir.address and other.address)
            assert await third.job(running.id).astate() == "Processing", "the session of its worker went on"
            assert [entry["name"] for entry in await history(third, running.id)] == [
                "Processing",
                "Enqueued",
            ]
            await running.adelete()


@asynccontextmanager
async def closable(app: App, directory: Path) -> AsyncGenerator[trio.Event]:
    """A member that stops when the event is set."""
    stop = trio.Event()

    async def be_member(task_status: trio.TaskStatus[None]) -> None:
        async with app.node(directory, profile="fast", workers=0):
            task_status.started()
            await stop.wait()

    async with trio.open_nursery() as nursery:
        await nursery.start(be_member)
        yield stop
        stop.set()


async def history(app: App, job_id: str) -> Any:
    return (await app.gateway().request(QueryRequest("job_details", {"job_id": job_id})))["history"]


async def wait_until_running(app: App, job_id: str) -> None:
    async def ask() -> bool | None:
        return await app.job(job_id).astate() == "Processing" or None

    await poll(ask, "the job runs")


@pytest.mark.parametrize(
    ("other", "said"),
    [
        ({"node_id": 2}, "node_id is 1 there and 2 here"),
        ({"cluster": "second"}, "cluster is 'test' there and 'second' here"),
        ({"profile": "default"}, "profile is 'fast' there and 'default' here"),
        ({"secret": b"sixteen bytes or more"}, "secret is None there and '"),
        ({"shared": False}, "in use by process"),
    ],
)
async def test_second_node_in_a_data_directory_is_refused_if_its_settings_differ(
    tmp_path: Path, other: dict[str, Any], said: str
) -> None:
    settings: dict[str, Any] = {"profile": "fast", "workers": 0}
    async with make_app().node(tmp_path, **settings):
        with pytest.raises(ConfigurationError, match=f"in use by process {os.getpid()} ") as raised:
            async with make_app().node(tmp_path, **settings | other):
                pass
    assert said in str(raised.value)


async def test_second_node_in_a_data_directory_is_refused_if_its_addresses_differ(tmp_path: Path) -> None:
    one, two = free_addresses(2)
    async with make_app().node(tmp_path, listen=one, members={1: one}, workers=0):
        with pytest.raises(ConfigurationError) as raised:
            async with make_app().node(tmp_path, listen=two, members={1: two}, workers=0):
                pass
    assert f"listen is '{one}' there and '{two}' here, members is {{'1': '{one}'}} there" in str(raised.value)


async def test_member_opened_with_shared_false_refuses_a_second_node_in_its_directory(tmp_path: Path) -> None:
    async with make_app().node(tmp_path, workers=0, shared=False):
        with pytest.raises(ConfigurationError, match="which does not share it") as raised:
            async with make_app().node(tmp_path, workers=0):
                pass
        assert f'app.connect("unix:{tmp_path}")' in str(raised.value)
        client = make_app()
        async with client.connect(f"unix:{tmp_path}"):
            assert await (await double(client).aenqueue(1)).astate() == "Enqueued"


async def test_directory_with_a_long_path_is_shared(tmp_path: Path) -> None:
    deep = tmp_path / ("d" * 100) / "data"
    first, second = make_app(), make_app()
    async with first.node(deep, workers=1), second.node(deep, workers=0):
        assert await (await double(second).aenqueue(3)).aresult() == 6


def open_ports() -> set[int]:
    return {each.laddr.port for each in psutil.Process().net_connections("tcp") if each.status == "LISTEN"}


async def test_sole_member_opens_no_port_even_after_a_takeover(tmp_path: Path) -> None:
    before = open_ports()
    async with closable(make_app(), tmp_path) as stop, make_app().node(tmp_path, profile="fast") as heir:
        assert open_ports() <= before
        stop.set()
        await wait_until(lambda: heir.address == f"unix:{tmp_path}", "the heir is the member")
        assert open_ports() <= before


async def test_member_needs_a_port_to_get_peers_and_keeps_one_for_them(tmp_path: Path, capsys: Any) -> None:
    async def add(address: str) -> int:
        return await trio.to_thread.run_sync(main, ["member", "add", f"2={second}", "--address", address])

    first, second = free_addresses(2)
    options: dict[str, Any] = {"profile": "fast", "workers": 0}
    async with make_app().node(tmp_path / "1", **options) as node:
        assert await add(node.address) == 1
        assert "node 1 has no TCP port" in capsys.readouterr().err
    async with (
        make_app().node(tmp_path / "1", listen=first, **options),
        make_app().node(tmp_path / "2", node_id=2, listen=second, join=[first], **options),
    ):
        assert await add(first) == 0
    async with make_app().node(tmp_path / "1", **options) as node:
        assert node.address.startswith("127.0.0.1:")
