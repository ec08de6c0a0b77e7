"""`quorker dashboard` as a process."""

import os
import pty
import re
import resource
import signal
import stat
import subprocess
from pathlib import Path

import httpx2
import pytest
import trio

from quorker.members.loopback_addresses import free_addresses
from quorker_jepsen_like.commands import COMMAND
from quorker_jepsen_like.waiting import poll
from tests.support.dashboard_login import login_link, read_page
from tests.support.local_cluster import local_cluster


def run_dashboard(*options):
    return subprocess.Popen(
        [*COMMAND, "dashboard", *options], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    )


def use_dashboard(member, listen):
    with run_dashboard("--address", member, "--listen", listen) as process:
        printed = process.stdout.readline()
        file = Path(printed.split()[-3])
        assert printed == f"the dashboard is at http://{listen} with the token in {file} (Ctrl-C stops)\n"
        assert stat.S_IMODE(file.stat().st_mode) == 0o600
        assert httpx2.get(f"http://{listen}/api/v1/jobs", trust_env=False).status_code == 401
        assert "Survives no loss" in read_page(printed, "/cluster").text
        with run_dashboard("--address", member, "--listen", listen) as second:
            assert f"cannot listen on {listen}: another process listens there" in second.stderr.read()
        assert second.returncode == 2
        os.kill(process.pid, signal.SIGTERM)
        assert process.stdout.read() == "the dashboard stops on SIGTERM\n"
        assert process.stderr.read() == ""
    assert process.returncode == 0
    assert not file.exists()


@pytest.mark.slow
@pytest.mark.trio
async def test_command_serves_until_a_signal(shop, tmp_path):
    (listen,) = free_addresses(1)
    async with shop.node(tmp_path, listen="127.0.0.1:0", profile="fast", workers=0) as node:
        await trio.to_thread.run_sync(use_dashboard, node.address, listen)


@pytest.mark.slow
@pytest.mark.trio
async def test_command_may_start_before_the_cluster(shop, tmp_path):
    listen, member = free_addresses(2)
    with run_dashboard("--address", member, "--listen", listen) as process:
        printed = await trio.to_thread.run_sync(process.stdout.readline)
        assert "waiting for the cluster" in await trio.to_thread.run_sync(process.stderr.readline)
        async with shop.node(tmp_path, listen=member, profile="fast", workers=0):
            page = await trio.to_thread.run_sync(read_page, printed, "/cluster")
            assert "Survives no loss" in page.text
        process.terminate()


@pytest.mark.slow
@pytest.mark.trio
async def test_command_exits_on_errors_that_waiting_cannot_fix(shop, tmp_path):
    async with shop.node(tmp_path, listen="127.0.0.1:0", profile="fast", workers=0) as node:
        with run_dashboard(
            "--address", node.address, "--cluster", "other", "--listen", "127.0.0.1:0"
        ) as wrong:
            said = await trio.to_thread.run_sync(wrong.stderr.read)
    assert "cluster 'other'" in said
    assert "Traceback" not in said
    assert wrong.returncode == 1


@pytest.mark.slow
@pytest.mark.trio
async def test_command_that_starts_after_a_lost_majority_shows_the_remedy(tmp_path):
    async def is_reported():
        return remedy in (await browser.get("/api/v1/health")).text or None

    (listen,) = free_addresses(1)
    async with (
        local_cluster(tmp_path) as cluster,
        httpx2.AsyncClient(base_url=f"http://{listen}", timeout=60, verify=False) as browser,
    ):
        leader, (survivor, other) = await cluster.wait_followers()
        await cluster.stop(other.node_id)
        await cluster.stop(leader.node_id)
        remedy = f"quorker doctor --address {survivor.address}"
        with run_dashboard("--address", survivor.address, "--listen", listen) as process:
            try:
                await browser.get(login_link(await trio.to_thread.run_sync(process.stdout.readline)))
                await poll(is_reported, "the finding")
                assert remedy in (await browser.get("/")).raise_for_status().text
            finally:
                process.kill()


@pytest.mark.slow
@pytest.mark.linux
def test_command_raises_its_limit_of_open_files():
    (member,) = free_addresses(1)
    limited = ["sh", "-c", 'ulimit -Sn 256 && ulimit -Hn 1000 && exec "$@"', "sh", *COMMAND]
    words = ["dashboard", "--address", member, "--listen", "127.0.0.1:0"]
    with subprocess.Popen([*limited, *words], stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout.readline()
            assert resource.prlimit(process.pid, resource.RLIMIT_NOFILE) == (1000, 1000)
        finally:
            process.kill()


def run_node(data, *options):
    command = [*COMMAND, "node", "--cluster", "shop", "--data", data, "--listen", "127.0.0.1:0", *options]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


@pytest.mark.slow
def test_member_serves_the_dashboard(tmp_path):
    (tmp_path / "token").write_text("a token of the shop")
    with run_node(tmp_path / "n1", "--dashboard", "127.0.0.1:0") as process:
        printed = process.stdout.readline()
        (address,) = re.findall(r"no slots, dashboard (http://\S+) with the token in", printed)
        assert "Survives no loss" in read_page(printed, "/cluster").text
        token = ("--dashboard-token-file", tmp_path / "token")
        taken = address.removeprefix("http://")
        with run_node(tmp_path / "n2", "--dashboard", taken, *token) as second:
            assert f"cannot listen on {taken}: another process listens there" in second.stderr.read()
        assert second.returncode == 2
        process.terminate()
        assert "node 1 stops on SIGTERM" in process.stdout.read()
    assert process.returncode == 0


@pytest.mark.slow
def test_command_prints_a_link_on_a_terminal_and_saves_no_token(tmp_path):
    (member,) = free_addresses(1)
    ours, theirs = pty.openpty()
    command = [*COMMAND, "dashboard", "--address", member, "--listen", "127.0.0.1:0"]
    environment = {**os.environ, "TMPDIR": str(tmp_path)}
    with open(ours) as terminal, subprocess.Popen(command, stdout=theirs, env=environment) as process:
        os.close(theirs)
        try:
            link = terminal.readline().split()[4]
            assert httpx2.get(link, trust_env=False).headers["location"] == "/"
            assert not list(tmp_path.iterdir())
        finally:
            process.kill()


@pytest.mark.slow
def test_dashboard_of_quorker_dev_stays_up_while_members_restart(tmp_path):
    tasks = tmp_path / "edited.py"
    tasks.write_text("from quorker import App\napp = App('shop')\n")
    command = [*COMMAND, "dev", "edited:app", "--port", "0", "--fresh"]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as process:
        told = re.compile("dev: the dashboard is at (http://127.0.0.1:.+)\n")
        printed = next(found[1] for line in process.stdout if (found := told.fullmatch(line)))
        tasks.write_text("from quorker import App\napp = App('shop')  # changed\n")
        assert any("node 1 is up" in line for line in process.stdout)
        assert "Survives no loss" in read_page(printed, "/cluster").text
        process.send_signal(signal.SIGINT)
        assert [*process.stdout][-1] == "dev: all members have stopped\n"
    assert process.returncode == 0
