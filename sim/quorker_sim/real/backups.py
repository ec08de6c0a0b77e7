"""Takes backups over the network, and restores a cluster from one, as an operator does."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import trio

from quorker_core.disk.identity import Identity
from quorker_core.disk.storage import StorageSettings
from quorker_core.errors import OperationError
from quorker_core.jobs.store import JobStore
from quorker_core.member import restore
from quorker_core.member.backup import BackupEncoder, Origin, read_backup
from quorker_core.wire.handshake import cluster_id_of
from quorker_sim.real.deployment import DATA_DIR, Deployment
from quorker_sim.real.devices import SECRET, Process
from quorker_sim.stories.story import Kind
from quorker_transport.client.client import open_client
from quorker_transport.clock import wall_ms
from quorker_transport.machine import running_on
from quorker_transport.member.backup import write_first_state

PAUSE_SECONDS: Final = 0.6


@dataclass(frozen=True, slots=True)
class Backup:
    """Holds a backup file, and the jobs that were acknowledged before it was requested."""

    content: bytes
    acknowledged: list[str]

    def read(self) -> tuple[Origin, JobStore]:
        return read_backup(lambda size, offset: self.content[offset : offset + size], "backup")


async def take_backups(deployment: Deployment, backups: list[Backup], process: Process) -> None:
    """Take and check backups until the chaos has ended and at least one has succeeded."""
    site = deployment.site
    while not backups or site.now_ns() < site.case.chaos_ns:
        await trio.sleep(PAUSE_SECONDS)
        with suppress(OperationError):
            backup = await _take(deployment)
            _, store = backup.read()
            site.tell(process.name, Kind.OPERATION, f"has a backup as of {store.applied_index}")
            deployment.checks.check_holds(f"the backup of {process.name}", store, backup.acknowledged)
            backups.append(backup)


async def _take(deployment: Deployment) -> Backup:
    addresses = [*deployment.addresses.values()]
    async with open_client(addresses, secret=SECRET, observer=True, default_timeout=PAUSE_SECONDS) as client:
        encoder = BackupEncoder(Origin((await client.status()).cluster_id, wall_ms()))
        acknowledged = deployment.checks.lasting_jobs()
        chunks = [encoder.chunk(answer.value) async for answer in client.copy_store()]
    return Backup(b"".join([encoder.header, *chunks, encoder.footer()]), acknowledged)


def restore_cluster(deployment: Deployment, backup: Backup) -> None:
    """Destroy all members and their disks, and restore them. Remote clients keep running."""
    site, addresses = deployment.site, deployment.addresses
    deployment.kill(*deployment.members)
    deployment.checks.is_restored = True
    for node in addresses:
        origin, store = backup.read()
        if node == min(addresses):
            restore.begin_anew(store, restore.first_position(store, origin.made_wt, origin.made_wt))
        else:
            store = restore.placeholder_for(store)
        computer = deployment.computers[f"n{node}"]
        computer.image, computer.small_files = None, {}
        identity = Identity(cluster_id_of(origin.cluster), node, restore_epoch=store.epoch)
        settings = StorageSettings(
            site.case.disk.segment_bytes,
            reserve_bytes=0,
            low_bytes=0,
            level=store.level,
            supports=store.level,
        )
        process = Process(site, computer)
        with running_on(process.machine):
            write_first_state(DATA_DIR, identity, addresses, store, settings)
        process.kill("is restored, and loses power")
    deployment.start(*deployment.members)
