"""Checks the backups that an operator takes when the cluster is broken: of one member's own state,
and of the files of a stopped member. These are never restored, because they may have entries that
the cluster has discarded."""

import math
import shutil
from collections.abc import Iterable
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from quorker.admin.backups import back_up
from quorker_core.disk.storage_open import describe_storage
from quorker_core.errors import InvalidInput
from quorker_core.history.archive import Archive
from quorker_core.member.backup import Backup, BackupEncoder
from quorker_core.member.log_time import batch_in
from quorker_core.member.restore import first_position
from quorker_core.raft.messages import Entry
from quorker_sim.stack_engine import workload
from quorker_sim.stack_engine.backups import LOST, open_bytes, restore_history
from quorker_sim.stack_engine.data_directory import Directory
from quorker_sim.stack_engine.stack import Stack
from quorker_sim.stack_engine.workload import BackupContents
from quorker_sim.world.phrases import listed
from quorker_sim.world.process_ids import ProcessId, member_id
from quorker_sim.world.randomness import Stream
from quorker_sim.world.violation import Violation
from quorker_transport.client.client import Client
from quorker_transport.history.sqlite import FILE
from quorker_transport.machine import REAL, running_on
from quorker_transport.member.backup import new_file, open_stopped_member, write_directory
from quorker_transport.systems import IS_WINDOWS

LOST_FILES: Final = ((), ("*-wal", "*-shm"), ("*",))
"""Lists the history files that a copy of a member may lose: none, the unsynced ones, or all."""


def _check_contents(stack: Stack, source: Backup, own_after: float) -> BackupContents:
    """Restore the history of a member's copy, and return the copy's contents. Check them like any
    backup, unless the copy has entries that are not committed."""
    contents = restore_history(source, stack.world.scratch / "backup")._replace(own_after=own_after)
    if stack.log.has_state(source.store):
        stack.workload.on_backup(workload.TakenBackup(b"", source.store.applied_index, []), contents)
    return contents


def _last_batch(entries: Iterable[Entry]) -> int:
    """Return the index of the last entry with commands, or 0. A store does not count other entries,
    such as the first one of a leader."""
    return max((each.index for each in entries if batch_in(each)), default=0)


def _committed_at(stack: Stack, name: ProcessId) -> int:
    """Return the index of the last committed batch in the member's log, even if the member does not
    know that it is committed."""
    node = stack.nodes.get(name)
    log = node.replica.raft.log if node else None
    return _last_batch(each for each in stack.log.entries if log and log.term_at(each.index) == each.term)


async def check_stale_backup(stack: Stack, name: ProcessId, client: Client) -> None:
    """Check that a stale backup, which needs no majority, has every committed entry in its member's
    log."""
    content = bytearray()
    before = await client.status()
    process = stack.processes[name]
    least = _last_batch(each for each in stack.log.entries if each.index <= before.applied_index)
    least = max(least, _committed_at(stack, name) if before.node_id == name.number else 0)

    async def receive(data: bytes) -> None:
        content.extend(data)

    await back_up(client, receive, lambda _: None, stale=True)
    own_after = stack.processes[member_id(before.node_id)].history.made_after
    index = _check_contents(stack, open_bytes(bytes(content)), own_after).store.applied_index
    if index < least and not process.is_dead:
        problem = f"a stale backup ends at entry {index}, although {name} had committed entry {least}"
        raise Violation(LOST, problem, blames=name, entry=least)


def check_copied_files(stack: Stack, name: ProcessId) -> None:
    """Copy a member's files as a crash would leave them, back the copy up, and restore it. All of
    that uses the real file system, and none of it affects the run. Windows cannot open a data
    directory, so the check is left out there."""
    node = stack.nodes.get(name)
    process = stack.processes[name]
    if IS_WINDOWS or node is None or node.replica.loading is not None:
        return
    lost = Stream(stack.world.now_ns(), "lost files").choice(LOST_FILES)
    with TemporaryDirectory(prefix="quorker-sim-") as root, running_on(REAL):
        stopped = Path(root, "stopped")
        restored = Path(root, "restored")
        stopped.mkdir(0o700)
        for path, content in sorted(process.files.image().items()):
            (stopped / path).mkdir(exist_ok=True) if content is None else (stopped / path).write_bytes(
                content
            )
        if (history := (stack.world.scratch / name / FILE).parent).exists():
            shutil.copytree(history, (stopped / FILE).parent, ignore=shutil.ignore_patterns(*lost))
        if not [*describe_storage(Directory(process.files.image()), entries=True)]:
            raise Violation(LOST, f"`quorker wal` shows nothing of the files of {name}", file=name)
        try:
            jobs = _back_up_and_restore(name, stopped, restored, node.replica.store.applied_index)
        except InvalidInput:
            if node.replica.store.jobs:
                raise
            return
        with open_stopped_member(stopped, "default") as source:
            _check_contents(stack, source, math.inf if "*" in lost else process.history.made_after)
        with open_stopped_member(restored, "default") as source:
            if missing := jobs.difference(source.store.jobs, _jobs_on_disk(source)):
                problem = f"the restored files of {name} lack {listed(sorted(missing))}"
                raise Violation(LOST, problem, file=name, job=missing)


def _back_up_and_restore(name: ProcessId, stopped: Path, restored: Path, applied_index: int) -> set[str]:
    """Return the jobs that the stopped member has in memory."""
    with open_stopped_member(stopped, "default") as source:
        if (last := source.store.applied_index) < applied_index:
            problem = f"{name} has applied entry {applied_index}, but its files end at entry {last}"
            raise Violation(LOST, problem, file=name, entry=applied_index)
        jobs = {*source.store.jobs}
        encoder = BackupEncoder(source.origin)
        with new_file(file := stopped.with_name("backup")) as write:
            write(b"".join([encoder.header, *map(encoder.chunk, source.store.snapshot().chunks())]))
            write(encoder.footer())
        if open_bytes(file.read_bytes()).store.digest() != source.store.digest():
            raise Violation(LOST, f"the backup of the files of {name} differs from its store", file=name)
        source.begin_anew(first_position(source.store, 0, 0, source.store.epoch + 1))

        def fill(archive: Archive) -> None:
            source.restore_history(archive)

        write_directory(restored, "default", 1, {}, source.store, fill)
    return jobs


def _jobs_on_disk(source: Backup) -> set[str]:
    return {record.job_id for part in source.parts() for record in part.records}
