"""Uses further connections: for broadcasts, through a slow member, and with wrong settings."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import trio

from quorker_core.errors import QuorkerError
from quorker_core.jobs.commands.catalogue import RequeueJob
from quorker_core.jobs.records.lifecycle import DELETED, SUCCEEDED
from quorker_sim.real.application.program import Program
from quorker_sim.real.application.timeline import AS_SENT, RIGHT, require
from quorker_sim.real.deployment import address_of
from quorker_sim.real.devices import SECRET
from quorker_sim.world.randomness import Stream
from quorker_transport.client.client import open_client

PATIENCE_SECONDS: Final = 0.5


def _address(program: Program, draw: Stream) -> str:
    return address_of(draw.between(1, program.process.site.case.voters))


async def broadcast(program: Program, name: str, draw: Stream) -> None:
    """Check that a listener at one member gets a sender's broadcasts from another member, but only
    for the topic that it listens to."""
    heard: list[tuple[str, bytes]] = []
    async with (
        open_client(
            [_address(program, draw)], secret=SECRET, observer=True, default_timeout=PATIENCE_SECONDS
        ) as listener,
        open_client(
            [_address(program, draw)], secret=SECRET, name=name, default_timeout=PATIENCE_SECONDS
        ) as sender,
    ):
        await listener.listen(lambda topic, data: heard.append((topic, data)), [f"{name}/wanted"])
        await trio.sleep(0.1)
        for topic in ("other", "wanted"):
            await sender.broadcast(f"{name}/{topic}", topic.encode())
        await trio.sleep(0.2)
    wanted = (f"{name}/wanted", b"wanted")
    require({*heard} <= {wanted}, AS_SENT, f"the listener of {name} hears {heard}")
    require(heard or not program.ledger.intents.is_quiet, AS_SENT, f"the listener of {name} hears nothing")


async def recall_slowly(program: Program, job_id: str, draw: Stream) -> None:
    """Requeue a job through a member that is slow to read its history. Meanwhile, others may
    requeue the job, and it may return to the disk."""
    site, node = program.process.site, draw.between(1, program.process.site.case.voters)
    async with open_client(
        [address_of(node)], secret=SECRET, name="slow", default_timeout=4 * PATIENCE_SECONDS
    ) as client:
        site.slow_readers[f"n{node}"] += 1
        try:
            await client.submit(RequeueJob(job_id, (SUCCEEDED, DELETED)))
        finally:
            site.slow_readers[f"n{node}"] -= 1


async def misconnect(program: Program, name: str, draw: Stream) -> None:
    """Check that a client with a wrong secret or the name of another cluster reads nothing. The
    secrets are in a file, as they usually are."""
    secret, cluster = draw.choice(((SECRET[::-1], "default"), (SECRET, "other"), (SECRET, "default")))
    file, status = program.process.site.scratch / f"secret-{name}", None
    file.write_bytes(secret)
    file.chmod(0o600)
    opening = open_client(
        [_address(program, draw)],
        secret=file,
        cluster=cluster,
        observer=True,
        default_timeout=PATIENCE_SECONDS,
    )
    with suppress(QuorkerError):
        async with opening as client:
            status = await client.status()
    is_right = (secret, cluster) == (SECRET, "default")
    require(is_right or status is None, RIGHT, f"a client of {cluster} with the secret {secret!r} is served")
    require(status or not is_right or not program.ledger.intents.is_quiet, RIGHT, "a valid client is refused")
