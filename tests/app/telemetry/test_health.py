"""/livez and /readyz of real members and clients."""

import http.client
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
import trio

from quorker import App
from quorker.members.loopback_addresses import free_addresses
from quorker_core.errors import ConfigurationError, InvalidInput
from quorker_jepsen_like.waiting import poll
from quorker_transport.member import start


def ask_blocking(address: str, path: str, method: str = "GET") -> tuple[int, str]:
    connection = http.client.HTTPConnection(address, timeout=20)
    try:
        connection.request(method, path)
        answer = connection.getresponse()
        return answer.status, answer.read().decode()
    finally:
        connection.close()


async def ask(address: str, path: str, method: str = "GET") -> tuple[int, str]:
    return await trio.to_thread.run_sync(ask_blocking, address, path, method)


async def wait_ready(address: str) -> None:
    async def is_ready() -> bool | None:
        return (await ask(address, "/readyz"))[0] == 200 or None

    await poll(is_ready, "a ready process")


@pytest.mark.trio
async def test_member_with_a_leader_is_ready(tmp_path: Path) -> None:
    (http_address,) = free_addresses(1)
    async with App("shop").node(tmp_path, profile="fast", workers=0, http=http_address):
        await wait_ready(http_address)
        assert await ask(http_address, "/livez") == (200, "ok\n")
        assert await ask(http_address, "/readyz?verbose", "HEAD") == (200, "")
    with pytest.raises(ConnectionRefusedError):
        await ask(http_address, "/livez")


@pytest.mark.trio
async def test_member_without_a_majority_is_live_but_not_ready(tmp_path: Path) -> None:
    own, *others, http_address = free_addresses(4)
    members = dict(enumerate((own, *others), 1))
    node = App("shop").node(
        tmp_path,
        listen=own,
        members=members,
        rejoin_if_empty=False,
        profile="fast",
        workers=0,
        http=http_address,
    )
    async with node:
        assert await ask(http_address, "/livez") == (200, "ok\n")
        status, why = await ask(http_address, "/readyz")
    assert status == 503
    assert why.startswith("not ready: it knows no leader")
    assert why.count("\n") == 1


@pytest.mark.trio
async def test_member_is_live_but_not_ready_while_it_reads_its_log_at_startup(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (http_address,) = free_addresses(1)
    seen: list[tuple[int, str]] = []
    read = start._read

    def ask_and_read(*args: Any) -> Any:  # this function runs in a thread
        seen.extend(ask_blocking(http_address, path) for path in ("/livez", "/readyz"))
        return read(*args)

    monkeypatch.setattr(start, "_read", ask_and_read)
    async with App("shop").node(tmp_path, profile="fast", workers=0, http=http_address):
        pass
    assert seen == [(200, "ok\n"), (503, "not ready: it is starting\n")]


@pytest.mark.trio
async def test_worker_is_ready_while_it_takes_jobs(tmp_path: Path) -> None:
    (http_address,) = free_addresses(1)
    member, worker = App("shop"), App("shop")
    async with (
        member.node(tmp_path, profile="fast", workers=0) as node,
        worker.connect(node.address, workers=1, http=http_address) as connection,
    ):
        await wait_ready(http_address)
        await connection.connection.driver.worker.stop()  # type: ignore[attr-defined]  # stops the client's worker
        status, why = await ask(http_address, "/readyz")
    assert (status, why) == (503, "not ready: it takes no jobs: it is starting or stopping\n")


@pytest.mark.trio
async def test_client_without_a_member_is_not_ready(tmp_path: Path) -> None:
    address, http_address = free_addresses(2)
    async with trio.open_nursery() as nursery:
        closed = trio.Event()

        async def run_member(task_status: trio.TaskStatus[None]) -> None:
            async with App("shop").node(tmp_path, listen=address, profile="fast", workers=0):
                task_status.started()
                await closed.wait()

        await nursery.start(run_member)
        async with App("shop").connect(address, http=http_address) as connection:
            await wait_ready(http_address)
            closed.set()
            await connection.connection.route.wait_down()  # type: ignore[attr-defined]
            assert await ask(http_address, "/readyz") == (
                503,
                "not ready: it is not connected to the cluster\n",
            )
            assert await ask(http_address, "/livez") == (200, "ok\n")


@pytest.mark.trio
async def test_wrong_or_taken_http_address_is_refused(tmp_path: Path) -> None:
    with pytest.raises(InvalidInput, match="http address 'here' has no port"):
        async with App("shop").node(tmp_path, http="here"):
            pass
    (http_address,) = free_addresses(1)
    async with App("shop").node(tmp_path / "a", profile="fast", workers=0, http=http_address):
        with pytest.raises(ConfigurationError, match=f"cannot listen on {http_address}: another process"):
            async with App("shop").node(tmp_path / "b", http=http_address):
                pass
    async with App("shop").node(tmp_path / "b", profile="fast", workers=0, http=http_address):
        pass


WITHOUT_PACKAGES = """
import sys
sys.modules["h11"] = None
from quorker import App
with App("shop").node("data", http="127.0.0.1:0"): pass
"""


@pytest.mark.slow
def test_http_option_says_what_to_install_if_the_metrics_packages_are_missing(tmp_path: Path) -> None:
    ended = subprocess.run(
        [sys.executable, "-c", WITHOUT_PACKAGES], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert ended.stderr.splitlines()[-1].endswith(
        "http='127.0.0.1:0' needs the package h11: pip install 'quorker[metrics]'"
    )
