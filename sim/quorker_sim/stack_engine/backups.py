"""Takes backups over the network, and restores a cluster from one, as an operator does."""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from quorker.admin.backups import back_up
from quorker_core.disk.identity import Identity
from quorker_core.disk.storage import StorageSettings
from quorker_core.errors import QuorkerError
from quorker_core.history.archive import Archive
from quorker_core.history.backups import parts_of
from quorker_core.history.ranges import contains
from quorker_core.jobs.records.lifecycle import ENDED
from quorker_core.jobs.store import JobStore
from quorker_core.member import restore
from quorker_core.member.backup import Backup, open_backup, read_backup
from quorker_core.member.membership_changes import table_in
from quorker_core.member.restore import CLOCK_ORIGIN_WT
from quorker_core.wire.handshake import cluster_id_of
from quorker_sim.cluster.stories.words import format_record
from quorker_sim.stack_engine.process import Process
from quorker_sim.stack_engine.stack import DATA_DIR, Stack, address_of
from quorker_sim.stack_engine.workload import BackupContents, TakenBackup
from quorker_sim.world.phrases import listed
from quorker_sim.world.process_ids import member_id
from quorker_sim.world.randomness import Stream
from quorker_sim.world.violation import Violation
from quorker_transport.client.client import Client
from quorker_transport.history.backup import new_database
from quorker_transport.history.sqlite import FILE
from quorker_transport.machine import running_on
from quorker_transport.member.backup import write_first_state

LOST: Final = "acknowledged is not lost"
WRITE_SECONDS: Final = 0.03  # for each part of a backup, so that the cluster changes meanwhile


def open_bytes(content: bytes) -> Backup:
    return open_backup(lambda size, offset: content[offset : offset + size], "backup")


def restore_history(source: Backup, path: Path) -> BackupContents:
    """Write the history of a backup to a file, and return the backup's contents."""
    if not source.store.history.last:
        return BackupContents(source.store, [], 0)
    path.parent.mkdir(exist_ok=True)
    with new_database(path) as database:
        source.restore_history(archive := Archive(database))
        if lost := [each.number for each in source.replayed if not contains(archive.covered, each.number)]:
            problem = f"a restored history lacks the records {listed(lost)}, which its log has made"
            raise Violation(LOST, problem, entry=source.store.applied_index)
        records = [record for part in parts_of(archive) for record in part.records if record.job_id]
        return BackupContents(source.store, records, source.count_missing(archive.covered))


def _check_damage_is_noticed(backup: TakenBackup, draw: Stream) -> None:
    content = backup.content
    at = draw.choice((draw.below(len(content)), len(content) - draw.between(1, 40)))
    damaged = content[:at] + draw.choice((b"", bytes([content[at] ^ 4]) + content[at + 1 :]))
    with suppress(QuorkerError):
        read_backup(lambda size, offset: damaged[offset : offset + size], "backup")
        raise Violation(
            LOST,
            f"a restore accepts a backup that is damaged at byte {at} of {len(content)}",
            entry=backup.index,
        )


def _check_founder(backup: JobStore, founder: JobStore, *, is_paused: bool) -> None:
    """Compare a backup's store with the store restored from it, `founder`. The restore must end all
    sessions, pause queues and schedules if `is_paused`, and keep everything else."""
    lost = [job.id for job in backup.jobs.values() if job.id not in founder.jobs and not job.expires_lt]
    kept = [
        (store.run_rules, [*store.recurring], store.history.rules, store.level) for store in (backup, founder)
    ]
    waiting = [job.spec for job in founder.jobs.values() if job.state not in ENDED]
    queues = {spec.queue for spec in (*waiting, *(each.job for each in founder.recurring.values()))}
    running = [name for name in queues if name not in founder.queues or not founder.queues[name].paused]
    running += [each.id for each in founder.recurring.values() if not each.paused]
    earlier = [queue for queue in backup.queues.values() if queue.paused]
    taken_over = [queue.name for queue in earlier if founder.queues[queue.name].author != queue.author]
    for problem, found in (
        ("lacks", lost or (kept[0] != kept[1] and kept[0])),
        ("has the sessions or leases", [*founder.sessions, *founder.leases]),
        ("keeps the identity", founder.identity == backup.identity and backup.identity),
        ("has the former members", table_in(founder).places),
        ("does not pause", is_paused and sorted(running)),
        ("takes over the pauses of", taken_over),
    ):
        if found:
            raise Violation(
                LOST,
                f"a restored store {problem} {format_record(found)}",
                job=lost,
                entry=backup.applied_index,
            )


def _check_later_restores(backup: JobStore) -> None:
    """Check that a later restore of one backup issues higher tokens than an earlier one, even if
    its operator gives the lowest epoch that is allowed."""
    first = restore.first_position(backup, CLOCK_ORIGIN_WT, CLOCK_ORIGIN_WT + 60_000)
    for epoch in (None, backup.epoch + 1):
        second = restore.first_position(backup, CLOCK_ORIGIN_WT, CLOCK_ORIGIN_WT + 61_000, epoch)
        if second <= first:
            problem = "the later of two restores of one backup does not issue higher tokens than the earlier"
            raise Violation("tokens grow [C6]", problem, entry=backup.applied_index)


async def take_backup(stack: Stack, client: Client) -> TakenBackup:
    """Return a backup that the workload has checked."""
    content = bytearray()
    acknowledged = stack.workload.acknowledged()

    async def receive(data: bytes) -> None:
        content.extend(data)
        await trio.sleep(WRITE_SECONDS)

    saved = await back_up(client, receive, lambda _: None, stale=False)
    backup = TakenBackup(bytes(content), saved.log_index, acknowledged)
    contents = restore_history(open_bytes(backup.content), stack.world.scratch / "backup")
    if contents.store.applied_index != backup.index or (contents.missing and not saved.missing):
        problem = (
            f"a backup claims to reach entry {backup.index} and to lack {saved.missing} history records, "
            f"but reaches entry {contents.store.applied_index} and lacks {contents.missing}"
        )
        raise Violation(LOST, problem, entry=backup.index)
    stack.workload.on_backup(backup, contents)
    founder = open_bytes(backup.content)
    restore.pause_all(founder.store)
    founder.begin_anew(restore.first_position(founder.store, 0, 0, founder.store.epoch + 1))
    _check_founder(contents.store, founder.store, is_paused=True)
    _check_later_restores(contents.store)
    _check_damage_is_noticed(backup, Stream(len(content), "damage"))
    return backup


def restore_cluster(
    stack: Stack, backup: TakenBackup, position_of: Callable[[JobStore], restore.Position]
) -> None:
    """Destroy all members and their disks, and restore them. Remote clients keep running."""
    world = stack.world
    members = [*stack.members]
    addresses = {name.number: address_of(name.number) for name in members}
    for node in world.case.nodes:
        stack.retire(member_id(node))
    for node in addresses:
        source = open_bytes(backup.content)
        origin = source.origin
        store = source.store
        computer = stack.computers[member_id(node)]
        stack.wipe(computer, max(computer.supports, store.level))
        if node == min(addresses):
            if is_paused := world.settings.tests_backups and world.case.seed % 3 == 0:
                restore.pause_all(store)
            source.begin_anew(position_of(store))
            _check_founder(open_bytes(backup.content).store, store, is_paused=is_paused)
            stack.begin_log(JobStore.restore(store.snapshot().chunks()), members)
            restore_history(source, world.scratch / computer.name / FILE)
        else:
            store = restore.placeholder_for(store)
        identity = Identity(cluster_id_of(origin.cluster), node, restore_epoch=store.epoch)
        settings = StorageSettings(
            world.case.disk.segment_bytes,
            reserve_bytes=0,
            low_bytes=0,
            level=store.level,
            supports=store.level,
        )
        process = Process(world, computer)
        with running_on(process.machine):
            write_first_state(DATA_DIR, identity, addresses, store, settings)
        process.kill("is restored, and loses power")
    world.note("cluster restored again" if world.sometimes["cluster restored"] else "cluster restored")
    stack.leases.on_restored(stack.log.store)
    stack.workload.on_restored(backup)
    stack.start(*members)
