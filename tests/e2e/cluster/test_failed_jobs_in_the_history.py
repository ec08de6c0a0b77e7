"""Members keep failed jobs when space is short, and copy them without reviving any."""

import pytest
import trio

from quorker_core.errors import Rejected
from quorker_core.history import limits
from quorker_core.jobs.commands import catalogue as c
from quorker_core.member.membership_changes import Action, MemberChange
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.member import job_history
from tests.e2e.cluster.test_job_history import add_member, fill, found
from tests.support.failed_history import fail_jobs, failed_at
from tests.support.local_cluster import local_cluster

pytestmark = [pytest.mark.trio, pytest.mark.slow]


@pytest.fixture(autouse=True)
def small_sizes(monkeypatch):
    monkeypatch.setattr(job_history, "UNTRIMMED_BYTES", 8000)
    monkeypatch.setattr(job_history, "REPAIR_SECONDS", 2.0)
    monkeypatch.setattr("quorker_core.history.archive.COPY_RECORDS", 4)


def set_free_bytes(node, free):
    """Show this free space to the history alone, so that the member's log can still be written."""
    node.job_history._free_bytes = lambda: free


def findings(node):
    return {each.code: each for each in node.job_history.findings()}


async def wait_no_gaps(cluster):
    await cluster.wait_equal()
    await wait_until(lambda: not any(each.job_history.gaps for each in cluster.nodes), "all is copied")


async def compact(cluster):
    await cluster.wait_equal()
    for node in cluster.nodes:
        node.replica.request_snapshot()
    await cluster.wait_compacted()


async def wait_gives_up(node):
    set_free_bytes(node, 0)
    await wait_until(lambda: node.job_history.gaps and node.job_history._has_room(), "it has made room")


async def test_passing_lack_of_space_removes_only_routine_jobs(tmp_path):
    async with local_cluster(tmp_path, keep_entries=0) as cluster:
        routine = await fill(cluster)
        for node in cluster.nodes:
            set_free_bytes(node, 0)
        failed = await fail_jobs(cluster[1], 20)
        await wait_until(
            lambda: all(0 < each.job_history._usage.routine <= 8000 for each in cluster.nodes),
            "all have trimmed",
        )
        for node in cluster.nodes:
            assert await failed_at(node) == {*failed}
            assert 0 < len(await found(node, routine)) < 30
            assert not findings(node)


async def test_crowded_follower_gives_up_failed_jobs_as_a_gap_and_copies_back_those_that_remain(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(job_history, "CROWDED_SECONDS", 0)
    async with local_cluster(tmp_path, keep_entries=0) as cluster:
        leader = await cluster.elect(1)
        failed = await fail_jobs(leader, 30)
        await leader.submit(c.ConfigureHistory(forget_gaps=True))  # It must not hide a later gap.
        await compact(cluster)
        set_free_bytes(leader, 0)
        await wait_gives_up(cluster[2])
        assert "history_gap" in findings(cluster[2])
        assert await failed_at(cluster[2]) < await failed_at(leader) == {*failed}
        assert await cluster[2].submit(c.RequeueJob(failed[0]))
        assert await leader.submit(c.DeleteJob(failed[1]))
        await add_member(cluster, 4, tmp_path)
        set_free_bytes(cluster[2], 1 << 30)
        await wait_no_gaps(cluster)
        for node in cluster.nodes:
            assert await failed_at(node) == {*failed[2:]}


async def test_last_holder_of_failed_jobs_cannot_be_removed(tmp_path, monkeypatch):
    monkeypatch.setattr(job_history, "CROWDED_SECONDS", 0)
    async with local_cluster(tmp_path, 2, keep_entries=0) as cluster:
        await fail_jobs(await cluster.elect(1), 30)
        set_free_bytes(cluster[2], 0)
        await wait_until(lambda: cluster[2].job_history.gaps, "it has given up jobs")
        with pytest.raises(Rejected, match="no other running member has copied"):
            await cluster[2].change_member(MemberChange(Action.REMOVE, 1))


async def test_member_without_room_copies_the_tombstones_that_make_room(tmp_path, monkeypatch):
    async with local_cluster(tmp_path, keep_entries=0) as cluster:
        leader = await cluster.elect(1)
        failed = await fail_jobs(leader, 30)
        await compact(cluster)
        await cluster.stop(3)
        newer = await fail_jobs(leader, 2)
        for job_id in failed[2:]:
            await leader.submit(c.RequeueJob(job_id))
        await compact(cluster)
        monkeypatch.setattr(job_history, "_share_of", lambda *_: 0)
        monkeypatch.setattr(job_history, "UNTRIMMED_BYTES", 20_000)
        await cluster.start(3)
        await wait_no_gaps(cluster)
        assert await failed_at(cluster[3]) == {*failed[:2], *newer}


async def test_member_that_was_down_while_routine_jobs_were_trimmed_keeps_failed_jobs_and_revives_none(
    tmp_path,
):
    async with local_cluster(tmp_path, keep_entries=0) as cluster:
        leader = await cluster.elect(1)
        failed = await fail_jobs(leader, 4)
        await compact(cluster)
        await cluster.stop(3)
        await leader.submit(c.DeleteJob(failed[2]))
        await fill(cluster)
        for node in cluster.nodes:
            await node.job_history._perform(lambda archive: limits.trim(archive, 0, 20_000, {}))
        await cluster.start(3)
        await wait_no_gaps(cluster)
        assert await failed_at(cluster[3]) == {*failed} - {failed[2]}


async def test_members_that_copy_a_full_history_revive_no_job_and_report_its_removals(tmp_path):
    async with local_cluster(tmp_path, keep_entries=0) as cluster:
        leader = await cluster.elect(1)
        failed = await fail_jobs(leader, 3)
        await compact(cluster)
        await cluster.stop(3)
        await leader.submit(c.DeleteJob(failed[0]))
        await leader.submit(c.ConfigureHistory(max_bytes=7000))
        await fail_jobs(leader, 10)
        await wait_until(
            lambda: all(
                0 < each.job_history._usage.protected <= 7000 and findings(each) for each in cluster.nodes
            ),
            "the limit holds",
        )
        await compact(cluster)
        await cluster.start(3)
        await add_member(cluster, 4, tmp_path)
        await wait_no_gaps(cluster)
        kept = await failed_at(leader)
        assert kept.isdisjoint(failed)
        for node in cluster.nodes:
            assert await failed_at(node) == kept
            assert node.job_history.archive.removals.jobs == 12 - len(kept)
            assert "failed_jobs_removed" in findings(node)


@pytest.mark.parametrize("damaged", [1, 2])
async def test_new_member_copies_failed_jobs_that_an_earlier_version_has_removed_from_one_member(
    tmp_path, monkeypatch, damaged
):
    async with local_cluster(tmp_path, keep_entries=0) as cluster:
        failed = await fail_jobs(await cluster.elect(1), 10)
        await compact(cluster)
        await cluster[damaged].job_history._perform(lambda archive: archive.remove([1, 2], archive.covered))
        await cluster.stop(3, sound := 3 - damaged)
        (cluster.configs[3].data_dir / "history/jobs.sqlite").unlink()
        monkeypatch.setattr(job_history, "REPAIR_SECONDS", 20.0)
        await cluster.start(3)
        await cluster.wait_leader()
        await trio.sleep(2)  # The damaged member is the only source for a while.
        await cluster.start(sound)
        await wait_no_gaps(cluster)
        assert await failed_at(cluster[3]) == {*failed}


@pytest.mark.parametrize("were_deleted", [False, True])
async def test_member_reports_failed_jobs_that_it_removes_because_its_source_has_lost_them(
    tmp_path, were_deleted
):
    async with local_cluster(tmp_path, keep_entries=0) as cluster:
        leader = await cluster.elect(1)
        failed = await fail_jobs(leader, 10)
        await compact(cluster)
        await cluster.stop(3)
        await fill(cluster)
        if were_deleted:
            await leader.submit(c.DeleteJobs(tuple(failed)))
        await leader.submit(c.EnqueueJobs((c.NewJob("task", bytes(500_000)),) * 3))  # fills a log file
        await compact(cluster)
        for node in cluster.nodes:  # as an earlier version does on a full disk
            await node.job_history._perform(lambda archive: archive.remove([*range(1, 15)], archive.covered))
        await cluster.start(3)
        await wait_no_gaps(cluster)
        assert not await failed_at(cluster[3])
        assert cluster[3].job_history.archive.removals.jobs == (0 if were_deleted else 10)
        assert ("failed_jobs_removed" in findings(cluster[3])) != were_deleted


@pytest.mark.parametrize("earlier_limit", [0, 5000])
async def test_member_that_replays_its_log_does_not_enforce_an_earlier_limit(tmp_path, earlier_limit):
    async with local_cluster(tmp_path, 1, keep_entries=0) as cluster:
        leader = await cluster.elect(1)
        await fail_jobs(leader, 2)
        await leader.submit(c.ConfigureHistory(max_bytes=earlier_limit))
        await compact(cluster)
        for _ in range(30):  # The replay lets other tasks run after each of these entries.
            await leader.submit(c.EnqueueJobs((c.NewJob("task", bytes(200)),) * 700))
        await leader.submit(c.ConfigureHistory(max_bytes=1 << 30))
        await fail_jobs(leader, 20)
        failed = await failed_at(leader)
        await cluster.restart(1)
        assert await failed_at(await cluster.wait_leader()) == failed
