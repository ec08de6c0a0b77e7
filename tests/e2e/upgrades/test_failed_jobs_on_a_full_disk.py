"""Failed jobs in the history survive a rolling upgrade, and a disk that fills up afterwards."""

import os
import subprocess
from contextlib import asynccontextmanager

import pytest
import trio

from quorker import NO_RETRY, App
from quorker_core.jobs.levels import NEWEST
from quorker_jepsen_like.processes import running
from quorker_jepsen_like.waiting import PROCESS_PATIENCE_SECONDS, poll, wait_until
from quorker_transport.client.client import open_client
from quorker_transport.member.job_history import UNTRIMMED_BYTES
from tests.e2e.upgrades.corpus import LAST_RELEASED
from tests.e2e.upgrades.releases import PREVIOUS, MixedCluster, quorker
from tests.support.failed_history import failed_at

pytestmark = [pytest.mark.slow, pytest.mark.trio]

LETTER_BYTES = 60_000
LETTERS = 3 * UNTRIMMED_BYTES // 2 // LETTER_BYTES  # more than any disk leaves to the history
SMALL = 2  # the member with the small disk
LEFT_FREE = 30 << 20


@pytest.fixture
def small_disk(tmp_path):
    root = tmp_path / "disk"
    root.mkdir()
    try:
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=900m", "tmpfs", root], check=True)
    except (OSError, subprocess.CalledProcessError) as error:
        pytest.skip(f"no file system can be mounted here: {error}")
    yield root
    subprocess.run(["umount", root], check=True)


@pytest.fixture(autouse=True)
def without_tracebacks_of_jobs(caplog):
    caplog.set_level("CRITICAL", "quorker.worker")


class Cluster(MixedCluster):
    def __init__(self, directory, small_disk):
        self._small_disk = small_disk
        super().__init__(directory, 3, PREVIOUS)

    def data_path(self, node):
        return self._small_disk / "data" if node == SMALL else super().data_path(node)

    async def command(self, *words, release=None):
        await quorker(release, *words, "--address", ",".join(self.addresses.values()), "--timeout", 60)

    async def ask(self, node, query):
        async with open_client([self.addresses[node]], default_timeout=60, observer=True) as client:
            return (await client.query(query, {})).value

    async def wait_history(self, jobs):
        async def ask():
            found = [await self.ask(node, "history_status") for node in self.addresses]
            return all(each["jobs"] >= jobs and not each["gaps"] for each in found) or None

        await poll(ask, f"each history has {jobs} jobs", PROCESS_PATIENCE_SECONDS)

    async def wait_finding(self, code, *, is_reported=True):
        async def ask():
            codes = [each["code"] for each in await self.ask(SMALL, "findings")]
            return (code in codes) == is_reported or None

        await poll(ask, f"{code} changes", PROCESS_PATIENCE_SECONDS)

    async def failed(self, node):
        async with open_client([self.addresses[node]], default_timeout=60, observer=True) as client:
            return await failed_at(client)


class Shop:
    """Enqueues jobs and runs them. `failed` has the ids of the jobs that fail."""

    def __init__(self):
        self.app = App("recorded", runs_in="trio")
        self.failed = set()
        self._is_stopping = False

        @self.app.task(name="send", retry=NO_RETRY)
        async def send(letter: bytes, *, fails: bool):
            if fails:
                raise ConnectionError("the partner is down")

        self._send = send

    async def send(self, count, size):
        """Enqueue jobs that fail and one that succeeds, and wait until all have ended."""
        calls = [self._send.call(os.urandom(size), fails=at < count) for at in range(count + 1)]
        jobs = await self.app.aenqueue_many(calls)
        await self.app.aresults(jobs, return_exceptions=True)
        self.failed.update(job.id for job in jobs[:count])

    @asynccontextmanager
    async def load(self):
        async def work():
            while not self._is_stopping:
                await self.send(2, 2000)
                await trio.sleep(0.05)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(work)
            yield
            self._is_stopping = True

    async def wait_progress(self, jobs=10):
        goal = len(self.failed) + jobs
        await wait_until(lambda: len(self.failed) >= goal, "more jobs fail", PROCESS_PATIENCE_SECONDS)


def fill_up(root):
    disk = os.statvfs(root)
    with (root / "ballast").open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, disk.f_bavail * disk.f_frsize - LEFT_FREE)


async def upgrade(cluster, shop):
    for node in cluster.addresses:
        await cluster.replace(node)
        await shop.wait_progress()
    await cluster.command("upgrade", "finish")
    await cluster.wait_level(NEWEST)


async def test_all_members_list_the_same_failed_jobs_after_an_upgrade_and_a_full_disk(tmp_path, small_disk):
    shop = Shop()
    async with running(Cluster(tmp_path, small_disk)) as cluster:
        await cluster.wait_level(LAST_RELEASED)
        await cluster.command("store", "set", "--keep-failed", "1s", release=PREVIOUS)
        async with shop.app.connect(*cluster.addresses.values(), workers=8, timeout=60):
            for _ in range(LETTERS // 50):
                await shop.send(50, LETTER_BYTES)
            await cluster.wait_history(len(shop.failed))
            deleted, *_ = sorted(shop.failed)
            async with shop.load():
                await upgrade(cluster, shop)
                fill_up(small_disk)
                await cluster.wait_finding("disk_full")
                leader = await cluster.wait_leader(SMALL)  # A member with a full disk would refuse.
                await quorker(None, "job", "delete", deleted, "--address", cluster.addresses[leader])
                await shop.wait_progress(60)
                assert SMALL in cluster.running
                (small_disk / "ballast").unlink()
                await cluster.wait_finding("disk_full", is_reported=False)
                await shop.wait_progress()
        await cluster.wait_history(len(shop.failed) - 1)
        for node in cluster.addresses:
            assert await cluster.failed(node) == shop.failed - {deleted}


async def test_previous_release_opens_a_history_from_which_the_limit_has_removed_failed_jobs(tmp_path):
    shop = Shop()
    async with running(Cluster(tmp_path, tmp_path)) as cluster:
        await cluster.wait_level(LAST_RELEASED)
        await cluster.replace(SMALL)
        await cluster.command("store", "set", "--keep-failed", "1s")
        await cluster.command("history", "set", "--max-mib", 1)
        async with shop.app.connect(*cluster.addresses.values(), workers=8, timeout=60):
            await shop.send(30, LETTER_BYTES)

        async def ask():
            status = await cluster.ask(SMALL, "history_status")
            is_done = status["jobs"] + status["failed_removed"] == 30 and status["bytes"] <= 1 << 20
            return status["failed_removed"] if is_done else None

        removed = await poll(ask, "the limit holds", PROCESS_PATIENCE_SECONDS)
        kept = await cluster.failed(SMALL)
        assert len(kept) == 30 - removed < 30
        for release in (PREVIOUS, None):
            await cluster.replace(SMALL, release)
            assert await cluster.failed(SMALL) == kept
            assert not (cluster.data_path(SMALL) / "history/jobs.damaged").exists()
        await cluster.wait_finding("failed_jobs_removed")
