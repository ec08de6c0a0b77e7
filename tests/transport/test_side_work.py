"""Errors of side work are logged sparingly, and errors of the log still end the member."""

import pytest
import trio

from quorker.members.loopback_addresses import free_addresses
from quorker_core.errors import NotApplied, StorageFailed
from quorker_core.jobs.commands.outcome import Notice
from quorker_core.member.membership_changes import Action, MemberChange
from quorker_jepsen_like.waiting import wait_until
from quorker_transport import side_work
from quorker_transport.client.client import open_client
from quorker_transport.member.config import NodeConfig
from quorker_transport.member.start import open_node
from quorker_transport.side_work import SideWork, keep_running


def bug(*_, **__):
    raise KeyError("bug")


@pytest.fixture
def config(tmp_path):
    return NodeConfig(data_dir=tmp_path, unix_socket=False)


def test_repeats_are_counted_once_a_minute_and_hide_no_other_error(monkeypatch, caplog):
    work = SideWork("a report")
    for second in range(100):
        monkeypatch.setattr(side_work, "monotonic_ms", lambda second=second: second * 1000)
        with work:
            raise KeyError(second)
    with work:
        bug()
    assert [(each.message, bool(each.exc_info)) for each in caplog.records] == [
        ("a report failed, and the process goes on: KeyError(0)", True),
        ("a report failed 61 times, and the process goes on: KeyError(60)", False),
        ("a report failed, and the process goes on: KeyError('bug')", True),
    ]


@pytest.mark.parametrize("error", [StorageFailed("fsync"), KeyboardInterrupt(), SystemExit()])
def test_failed_disk_and_exits_are_not_suppressed(error):
    for raised in (error, BaseExceptionGroup("", [KeyError(), error])):
        with pytest.raises(type(raised)), SideWork("a report"):
            raise raised


@pytest.mark.trio
async def test_work_starts_again_after_a_pause_until_it_returns(autojump_clock):
    starts = []

    async def work():
        starts.append(trio.current_time())
        return len(starts) == 3 or bug()

    await keep_running("a report", work)
    assert starts == [0, 1, 2]


@pytest.mark.trio
async def test_failed_query_is_answered(config, monkeypatch):
    async with open_node(config) as node, open_client([node.address]) as client:
        with monkeypatch.context() as patch:
            patch.setattr(node, "query_now", bug)
            with pytest.raises(NotApplied, match="member 1 failed with KeyError: see its log"):
                await client.query("clock", {})
        await client.query("clock", {})


@pytest.mark.trio
async def test_failed_health_check_is_logged(config, monkeypatch, caplog):
    monkeypatch.setattr("quorker_transport.member.node.member_findings", bug)
    async with open_node(config) as node:
        await wait_until(lambda: "a health check of node 1 failed" in caplog.text, "the check")
        await node.wait_linearizable()


@pytest.mark.trio
async def test_client_goes_on_if_it_cannot_follow_the_members(config, monkeypatch, caplog):
    monkeypatch.setattr("quorker_transport.client.client.follow_members", bug)
    async with open_node(config) as node, open_client([node.address]) as client:
        assert (await client.status()).node_id == 1
    assert "following the members failed" in caplog.text


@pytest.mark.trio
async def test_client_whose_notices_cannot_be_sent_is_disconnected(config, monkeypatch):
    async with open_node(config) as node, open_client([node.address]) as client:
        await client.status()
        (link,) = node.listener.clients
        monkeypatch.setattr(type(link), "is_behind", True)
        monkeypatch.setattr(link, "wait_sent", bug)
        node.listener._handler._clients[link]._on_notices([Notice(1, "session_closed", "expired")])
        await wait_until(lambda: link not in node.listener.clients, "the end of the connection")
        monkeypatch.undo()
        await client.status()


@pytest.mark.trio
@pytest.mark.parametrize("broken", ["member.replica.Replica.change_members", "jobs.store.JobStore.apply"])
async def test_error_of_the_log_or_of_apply_during_a_request_ends_the_member(
    broken, config, monkeypatch, caplog
):
    async def add_member():
        async with open_node(config) as node, open_client([node.address]) as client:
            await node.wait_linearizable()
            monkeypatch.setattr(f"quorker_core.{broken}", bug)
            await client.change_member(MemberChange(Action.ADD, 2, *free_addresses(1)))
            await trio.sleep(30)

    with pytest.raises(KeyError):
        await add_member()
    assert "node 1 must stop: KeyError('bug')" in caplog.messages
