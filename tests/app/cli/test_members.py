"""`quorker member` on real processes, while clients enqueue."""

import json
from collections.abc import AsyncIterator, Mapping, Sequence
from functools import partial
from pathlib import Path

import pytest
import trio

from quorker.cli.program import run
from quorker.members.loopback_addresses import free_addresses
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, EXIT_REMOVED, EXIT_USAGE
from quorker_jepsen_like.processes import ProcessCluster
from quorker_jepsen_like.waiting import poll, wait_until
from quorker_transport.client.client import open_client
from tests.support.calls import enqueue

pytestmark = [pytest.mark.slow, pytest.mark.trio]


class GrowingCluster(ProcessCluster):
    """The first member starts the cluster and the others join it. No member has configured
    peers."""

    def arguments(self, node: int) -> list[str]:
        given = super().arguments(node)
        place = given.index("--members")
        return given[:place] + ([] if node == 1 else ["--join", self.addresses[1]]) + given[place + 2 :]


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[GrowingCluster]:
    made = GrowingCluster(tmp_path, 4, options=("--workers", "0"))
    try:
        await made.start(1)
        yield made
    finally:
        await made.stop_all()


class Command:
    """Runs `quorker member ...` in a thread."""

    def __init__(self, addresses: Mapping[int, str], capsys: pytest.CaptureFixture[str]) -> None:
        self.addresses = addresses
        self._capsys = capsys

    async def __call__(self, *words: str, at: Sequence[int] = (1,)) -> tuple[int, str]:
        """Return the exit code and everything that was printed."""
        doors = [word for node in at for word in ("--address", self.addresses[node])]
        code = await trio.to_thread.run_sync(partial(run, ["member", *words, *doors]))
        shown = self._capsys.readouterr()
        return code, shown.out + shown.err


@pytest.fixture
def member(cluster: GrowingCluster, capsys: pytest.CaptureFixture[str]) -> Command:
    return Command(cluster.addresses, capsys)


async def keep_enqueueing(
    addresses: Mapping[int, str], acknowledged: list[str], *, task_status: trio.TaskStatus[None]
) -> None:
    async with open_client(list(addresses.values()), name="busy") as client:
        task_status.started()
        while True:
            acknowledged += await enqueue(client)


async def missing(address: str, ids: Sequence[str]) -> list[str]:
    async with open_client([address], name="reader") as client:
        await client.query("clock", {}, consistency="linearizable")
        return [each for each in ids if (await client.query("job", {"job_id": each})).value is None]


async def test_members_are_added_removed_and_replaced_under_load(
    cluster: GrowingCluster, member: Command
) -> None:
    acknowledged: list[str] = []

    async def more() -> None:
        count = len(acknowledged)
        await wait_until(lambda: len(acknowledged) > count, "jobs are taken")

    async with trio.open_nursery() as nursery:
        await nursery.start(keep_enqueueing, cluster.addresses, acknowledged)
        for node in (2, 3):
            await cluster.start(node)
            code, shown = await member("add", f"{node}={cluster.addresses[node]}", "--wait", "30")
            assert (code, shown) == (EXIT_OK, f"{node}  added: at {cluster.addresses[node]}, votes\n")
            await more()
        await cluster.kill(3)
        assert await member("remove", "3", at=[2]) == (EXIT_OK, "3  removed\n")
        await cluster.start(4)
        assert (await member("add", f"4={cluster.addresses[4]}", "--wait", "30", at=[2]))[0] == EXIT_OK
        assert await member("remove", "1") == (EXIT_OK, "1  removed\n")
        assert await cluster[1].wait_ended() == EXIT_REMOVED
        await more()
        nursery.cancel_scope.cancel()
    await cluster.kill(2, 4)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(cluster.start, 2)
        nursery.start_soon(cluster.start, 4)
    assert await missing(cluster.addresses[4], acknowledged) == []
    code, shown = await member("ls", "-o", "json", at=[4])
    assert [(row["id"], row["connected"]) for row in json.loads(shown)] == [(2, True), (4, True)]


async def test_refused_membership_change_prints_a_one_line_error(
    cluster: GrowingCluster, member: Command
) -> None:
    own = cluster.addresses[1]
    (free,) = free_addresses(1)
    expected = {
        ("add", f"1={free}"): (EXIT_REFUSED, f"member 1 was not added: node 1 is already a member, at {own}"),
        ("add", f"2={own}"): (EXIT_REFUSED, f"member 2 was not added: node 1 already has the address {own}"),
        ("remove", "1"): (EXIT_REFUSED, "member 1 was not removed: node 1 is the only voter"),
        ("add", "2=192.0.2.1:1"): (EXIT_REFUSED, f"{own} can only be reached from its own machine"),
        ("remove", "7"): (EXIT_REFUSED, "member 7 was not removed: node 7 is not among the members 1"),
        ("promote", "1"): (EXIT_REFUSED, "member 1 was not promoted: node 1 already has a vote"),
        ("add", f"0={free}"): (EXIT_USAGE, "node id 0 is outside 1.."),
        ("add", free): (EXIT_USAGE, "write 1=127.0.0.1:7701"),
        ("add", f"2={free},3={own}"): (EXIT_USAGE, "change one at a time"),
        ("update", "1=nowhere"): (EXIT_USAGE, "has no port"),
    }
    for words, (code, text) in expected.items():
        found, shown = await member(*words)
        assert (found, text in shown, shown.count("\n")) == (code, True, 1), shown
    found, shown = await member("ls")
    assert shown.splitlines() == [
        "MEMBER  ADDRESS          ROLE    CONNECTED  BEHIND",
        f"     1  {own}  leader  yes             0",
    ]


async def test_added_member_that_is_not_running_is_listed_as_a_learner(
    cluster: GrowingCluster, member: Command
) -> None:
    (nobody,) = free_addresses(1)
    code, shown = await member("add", f"2={nobody}")
    assert (code, shown) == (EXIT_OK, f"2  added: at {nobody}, votes once it has caught up\n")

    async def row() -> dict[str, object] | None:
        rows = json.loads((await member("ls", "-o", "json"))[1])
        return rows[1] if len(rows) == 2 else None

    found = await poll(row, "the learner is listed")
    assert (found["role"], found["awaits_vote"], found["connected"]) == ("learner", True, False)
    assert (await member("remove", "2"))[1] == "2  removed\n"
