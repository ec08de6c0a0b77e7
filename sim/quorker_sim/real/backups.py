"""Takes backups over the network, and restores a cluster from one, as an operator does."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Final

import trio

from quorker.admin.backups import back_up
from quorker_core.disk.identity import Identity
from quorker_core.disk.storage import StorageSettings
from quorker_core.history.archive import Archive
from quorker_core.history.backups import parts_of
from quorker_core.jobs.store import JobStore
from quorker_core.member import restore
from quorker_core.member.backup import Backup as Source
from quorker_core.wire.handshake import cluster_id_of
from quorker_sim.real.copies import open_bytes
from quorker_sim.real.deployment import DATA_DIR, Deployment, address_of
from quorker_sim.real.devices import Process
from quorker_sim.real.workload import Backup
from quorker_transport.client.client import Client
from quorker_transport.history.backup import new_database
from quorker_transport.history.sqlite import FILE
from quorker_transport.machine import running_on
from quorker_transport.member.backup import write_first_state

WRITE_SECONDS: Final = 0.03  # for each part of a backup, so that the cluster changes meanwhile


def _restore_history(source: Source, path: Path) -> set[str]:
    """Write the history of a backup to a file, and return the ids of its jobs."""
    if not source.store.history.last:
        return set()
    path.parent.mkdir(exist_ok=True)
    with new_database(path) as database:
        source.restore_history(archive := Archive(database))
        return {record.job_id for part in parts_of(archive) for record in part.records}


async def take_backup(deployment: Deployment, client: Client) -> Backup:
    """Return a backup that the workload has checked."""
    content, acknowledged = bytearray(), deployment.workload.acknowledged()

    async def receive(data: bytes) -> None:
        content.extend(data)
        await trio.sleep(WRITE_SECONDS)

    saved = await back_up(client, receive, lambda _: None, stale=False)
    source = open_bytes(bytes(content))
    on_disk = _restore_history(source, deployment.site.scratch / "backup")
    backup = Backup(bytes(content), source.store.applied_index, acknowledged)
    deployment.workload.on_backup(backup, source.store, None if saved.missing else on_disk)
    return backup


def restore_cluster(
    deployment: Deployment, backup: Backup, position_of: Callable[[JobStore], restore.Position]
) -> None:
    """Destroy all members and their disks, and restore them. Remote clients keep running."""
    site, members = deployment.site, [*deployment.members]
    addresses = {int(name[1:]): address_of(int(name[1:])) for name in members}
    for node in site.case.nodes:
        deployment.retire(f"n{node}")
    for node in addresses:
        source = open_bytes(backup.content)
        origin, store = source.origin, source.store
        computer = deployment.computers[f"n{node}"]
        deployment.wipe(computer, max(computer.supports, store.level))
        if node == min(addresses):
            if site.case.application and site.case.seed % 5 == 0:
                restore.pause_all(store)
            source.begin_anew(position_of(store))
            deployment.begin_log(JobStore.restore(store.snapshot().chunks()), members)
            _restore_history(source, site.scratch / computer.name / FILE)
        else:
            store = restore.placeholder_for(store)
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
    site.note("cluster restored again" if site.sometimes["cluster restored"] else "cluster restored")
    deployment.workload.on_restored(backup)
    deployment.start(*members)
