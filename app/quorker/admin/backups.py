"""Backs up a running cluster, and ends the pause of a restored one.

The restore itself is only a command of `quorker`. It writes a new data directory while the members
are stopped, so no running member could perform it for another front end.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from typing import TypeAlias

from quorker.admin import changes, kinds, reads
from quorker.client.operations import Operation
from quorker_core.errors import NotApplied, Rejected
from quorker_core.member.backup import BackupEncoder, Origin
from quorker_core.member.restore import PAUSED_BY
from quorker_core.wire.requests import Answer
from quorker_transport.client.client import Client
from quorker_transport.clock import wall_ms
from quorker_transport.member.health import no_leader_remedy
from quorker_transport.network.reachability import out_of_reach

Send: TypeAlias = Callable[[bytes], Awaitable[None]]
Warn: TypeAlias = Callable[[str], None]


async def back_up(connection: Client, send: Send, warn: Warn, *, stale: bool) -> tuple[int, int]:
    """Pass a backup to `send` in chunks, and return its last log index and its size in bytes.

    If the member refuses, nothing is sent, and the error says what works instead. `warn` is called
    before the last chunk if the backup may be incomplete.
    """
    try:
        return await _copy(connection, send, warn, stale=stale)
    except NotApplied as error:
        if stale or (status := await connection.status()).leader:
            raise
        why = out_of_reach(status) or "none is elected yet"
        raise NotApplied(
            f"a backup needs a leader, and member {status.node_id} knows none ({why}): "
            + no_leader_remedy(status)
        ) from error
    except Rejected as error:
        if error.reason != "unsupported":
            raise
        raise Rejected(
            error.reason,
            "this member runs quorker 0.1.0, which cannot send a backup: stop it, and run "
            "`quorker backup FILE --data DIRECTORY` on its machine",
        ) from error


async def _copy(connection: Client, send: Send, warn: Warn, *, stale: bool) -> tuple[int, int]:
    encoder = BackupEncoder(Origin((await connection.status()).cluster_id, wall_ms()), has_log_tail=stale)
    index = size = 0

    async def send_chunks(pieces: AsyncIterator[Answer]) -> None:
        nonlocal index, size
        async for piece in pieces:
            if not size:
                await send(encoder.header)
            await send(encoder.chunk(piece.value))
            index, size = piece.applied_index, size + len(piece.value)

    await send_chunks(connection.copy_store(consistency="local" if stale else "linearizable"))
    if stale:
        await send(encoder.end_of_store())
        await send_chunks(_log_tail(connection, warn))
    await send(encoder.footer())
    return index, size


async def _log_tail(connection: Client, warn: Warn) -> AsyncIterator[Answer]:
    try:
        async for piece in connection.copy_log_tail():
            yield piece
    except Rejected as error:
        if error.reason != "unsupported":
            raise
        warn(
            "this backup may lack acknowledged jobs, because the member runs an older version of quorker "
            "that cannot send the end of its log. Restart the member with this version and repeat the backup"
        )


def resume_restored(actor: str) -> Operation[tuple[list[str], list[str]]]:
    """Resume the queues and the schedules that a restore has paused, and return their names."""
    yield from reads.stored_time("linearizable")  # the member may still be catching up
    queues = [row.name for row in (yield from reads.queues()) if row.author == PAUSED_BY]
    schedules = [row.id for row in (yield from reads.recurring_jobs()) if row.author == PAUSED_BY]
    for kind, names in ((kinds.QUEUE, queues), (kinds.RECURRING, schedules)):
        for name in names:
            yield from changes.resume(actor, kind, name)
    return queues, schedules
