"""Implements the commands `backup` and `restore`."""

from __future__ import annotations

import sys
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from typing import Annotated, Any

import trio
from cyclopts import App as Program

from quorker.admin.backups import back_up, resume_restored
from quorker.admin.reads import run
from quorker.admin.text import count_text, instant_text
from quorker.cli.backup_streams import FileOrDash, is_standard_output, open_output, read_input
from quorker.cli.options import ClientOptions, client_program
from quorker.cli.output import Fields, print_note, print_one, print_result
from quorker.cli.status import jobs_text
from quorker.cli.values import option, read_members
from quorker_core.errors import InvalidInput
from quorker_core.member.backup import PIECE_BYTES, BackupEncoder
from quorker_core.member.restore import (
    begin_anew,
    clock_position,
    first_position,
    pause_all,
    placeholder_for,
)
from quorker_transport.clock import wall_ms
from quorker_transport.history.backup import back_up_history, open_history, restore_history
from quorker_transport.member.backup import Write, read_stopped_member, write_directory
from quorker_transport.network.endpoint import parse_endpoint

backup_program = client_program("backup")


@backup_program.default
async def backup(
    file: FileOrDash,
    *,
    stale: Annotated[
        bool, option("Copy all that one member has, even without a majority and even if it is not committed.")
    ] = False,
    data: Annotated[Path | None, option("Copy all that a stopped member has in this data directory.")] = None,
    history: Annotated[Path | None, option("Also copy the finished jobs on disk, to this file.")] = None,
    client: ClientOptions = ClientOptions(),
) -> None:
    """Back up the running cluster to FILE, to a pipe, or to standard output with -.

    The backup contains the arguments and results of all jobs. A file gets its name when it is
    complete. In a pipeline, use `set -o pipefail`, or the shell hides a failure of this command.
    """
    if history and data:
        raise InvalidInput(f"--history needs a running member: copy {data}/history/jobs.sqlite instead")
    if history and await trio.Path(history).resolve() == await trio.Path(file).resolve():
        raise InvalidInput(f"{history} is given twice: --history needs a file of its own")
    uses_standard_output = is_standard_output(file)
    with open_output(file) as write:  # first, so that the reader of a pipe sees its end if we cannot connect
        if data is None:
            index, size = await _copy_cluster(client, write, stale=stale)
        else:
            index, size = _copy_directory(data, client.cluster, write)
    if history:
        async with client.connect() as connection:
            if not await back_up_history(connection, history):
                print_note(f"warning: {history} is incomplete, because the history of this member has gaps")
    text = f"backup as of log index {index}: {size / 2**20:.1f} MiB"
    if uses_standard_output:
        print_note(text)
    else:
        print_result(client.output, {"file": str(file), "index": index, "bytes": size}, text)


def _copy_directory(data: Path, cluster: str | None, write: Write) -> tuple[int, int]:
    """Back up a stopped member. Return the last log index and the size in bytes."""
    origin, store = read_stopped_member(data, cluster)
    encoder, size = BackupEncoder(origin), 0
    write(encoder.header)
    for chunk in store.snapshot().chunks(PIECE_BYTES):
        write(encoder.chunk(chunk))
        size += len(chunk)
    write(encoder.footer())
    return store.applied_index, size


async def _copy_cluster(client: ClientOptions, write: Write, *, stale: bool) -> tuple[int, int]:
    """Back up the running cluster, and return the last log index and the size in bytes."""
    written = 0

    async def send(data: bytes) -> None:
        nonlocal written
        # A slow pipe must not block the event loop: the member closes a connection that is silent.
        await trio.to_thread.run_sync(write, data, abandon_on_cancel=True)
        written += len(data)
        _show_progress(written)

    async with client.connect() as connection:
        return await back_up(connection, send, lambda why: print_note(f"warning: {why}"), stale=stale)


def _show_progress(size: int) -> None:
    if sys.stderr.isatty():
        print(f"\r{size / 2**20:.1f} MiB", end="\r", file=sys.stderr, flush=True)


@backup_program.command
def show(file: FileOrDash, *, client: ClientOptions = ClientOptions()) -> None:
    """Check FILE, or standard input with -, and show its contents. Needs no cluster.

    Exit code 3 means damage: the message names the location.
    """
    origin, store, size = read_input(file)
    counts: Any = store.query("statistics", {})
    stored: Any = store.query("state_counts", {})
    document = {
        "cluster": origin.cluster,
        "made_wt": origin.made_wt,
        "epoch": store.epoch,
        "index": store.applied_index,
        "jobs": counts,
        "bytes": size,
    }
    print_one(client.output, document, partial(_fields, stored))


def _fields(stored: dict[str, int], found: Fields) -> Fields:
    return {
        "cluster": found["cluster"],
        "made": instant_text(found["made_wt"], " UTC"),
        "epoch": found["epoch"],
        "log index": found["index"],
        "jobs": jobs_text(stored),
        "size": f"{found['bytes'] / 2**20:.1f} MiB",
    }


restore_program = Program(name="restore")


@restore_program.default
def restore(
    file: FileOrDash,
    data: Annotated[Path, option("New data directory.", "--data", "--directory")],
    *,
    id: Annotated[int, option("Id of the member that will use it.")] = 1,  # noqa: A002
    members: Annotated[
        tuple[str, ...],
        option("All members, this one included: 1=host:port,2=host:port. Default: only this one."),
    ] = (),
    epoch: Annotated[
        int | None, option("Lowest epoch of the new cluster. Default: the clock of this machine decides.")
    ] = None,
    paused: Annotated[
        bool, option("Pause all queues and schedules until `quorker restore resume`.", negative="")
    ] = False,
    history: Annotated[
        Path | None, option("The file that `quorker backup --history` wrote with FILE.")
    ] = None,
) -> None:
    """Make the data directory of a new cluster's member from FILE, or from standard input with -.

    FILE may also be the data directory of a stopped member.

    Run it for each member with the same FILE and options, then start them with `quorker node`.
    The member with the lowest id must be started: the others get the jobs from it. Its clock must
    be right, because it keeps the new job ids and fencing tokens above all earlier ones.
    """
    addresses = read_members(members)
    for node, address in addresses.items():
        parse_endpoint(address, what=f"address of node {node}")
    if addresses and id not in addresses:
        raise InvalidInput(f"--members does not name member {id}, which will use {data}")
    origin, store, _ = read_input(file)
    now_wt, founder = wall_ms(), min(addresses, default=id)
    first = first_position(store, origin.made_wt, now_wt, epoch)  # checks --epoch on every member
    if id != founder:
        write_directory(data, origin.cluster, id, addresses, placeholder_for(store))
        print(
            f"member {id} of cluster {origin.cluster}, filled by member {founder}: start it with --data {data}"
        )
        if paused:
            print_note(f"the cluster starts paused only if member {founder} is restored with --paused too")
        return
    if paused:
        pause_all(store)
    begin_anew(store, first)
    if history is None:
        store.history.forgotten = store.history.last
    with open_history(history) if history else nullcontext() as archive:
        write_directory(data, origin.cluster, id, addresses, store)
        if archive and not restore_history(archive, data, store.history.last):
            print_note(f"warning: some jobs in {history} are damaged, and were not restored")
    print(f"member {id} of cluster {origin.cluster}, epoch {first.epoch}: start it with --data {data}")
    if paused:
        print_note("queues and schedules are paused until you run `quorker restore resume`")
    if first != clock_position(now_wt):
        print_note(
            f"warning: epoch {first.epoch} is ahead of the clock. Give the next restore of this cluster "
            f"an --epoch above {first.epoch}, or its job ids and tokens may repeat"
        )


resume_program = client_program("resume")
restore_program.command(resume_program)


@resume_program.default
async def resume(*, client: ClientOptions = ClientOptions()) -> None:
    """Resume the queues and schedules that `restore --paused` has paused. Other pauses stay."""
    async with client.connect(writes=True) as connection:
        queues, schedules = await run(connection, resume_restored(client.actor))
    text = f"resumed {count_text(len(queues), 'queue')} and {count_text(len(schedules), 'schedule')}"
    print_result(client.output, {"queues": queues, "schedules": schedules}, text)
