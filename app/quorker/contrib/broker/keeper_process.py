"""The lease keeper, a process that renews a worker's session while the worker cannot.

It never renews for a worker that is dead or stopped, and it is cut off whenever its worker is. Such
workers therefore lose their jobs as they would without a keeper (guarantee T5).

Any group of commands renews its session. The keeper's command has the sequence number 0, which the
worker never uses, so the store renews the session and refuses the command as stale. Members of
every version do that.
"""

from __future__ import annotations

import json
import logging
import os
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import trio

from quorker_core.jobs.commands.catalogue import KeepAlive, encode
from quorker_core.packing import Decoded
from quorker_core.session import RENEW_SHARE
from quorker_core.wire.handshake import PeerIdentity, cluster_id_of
from quorker_core.wire.records import pack, unpack
from quorker_core.wire.requests import DiallerRole, NoticeMessage, Reply, Submit, WireRecord, unpack_replies
from quorker_transport.client.route import Route
from quorker_transport.clock import monotonic_ms
from quorker_transport.network.credential_files import open_secrets
from quorker_transport.network.endpoint import parse_addresses
from quorker_transport.network.handshake import Credentials
from quorker_transport.network.tls import Tls, TlsPaths

CHECK_SHARE: Final = 0.1  # The worker reports after each such share of a lease.
LATE_SHARE: Final = RENEW_SHARE + 1.5 * CHECK_SHARE
STEP_SECONDS: Final = 0.5
STUCK_MS: Final = 1500  # After this time without a reply, the keeper tries another member.
_SEQUENCE: Final = 0


class Pipes:
    """Carries lines of JSON between a worker and its keeper. Neither side ever waits for the other:
    a line is dropped if the pipe is full."""

    def __init__(self, incoming: int, outgoing: int) -> None:
        self.is_closed = False
        self._incoming, self._outgoing = incoming, outgoing
        os.set_blocking(incoming, False)
        os.set_blocking(outgoing, False)

    def send(self, *fields: object) -> None:
        with suppress(OSError):  # A write of this size is never split.
            os.write(self._outgoing, f"{json.dumps(fields)}\n".encode())

    async def wait(self, seconds: float) -> None:
        with trio.move_on_after(seconds):
            await trio.lowlevel.wait_readable(self._incoming)

    def receive(self) -> list[Decoded]:
        found = b""
        with suppress(BlockingIOError):
            while data := os.read(self._incoming, 65536):
                found += data
            self.is_closed = True
        return [json.loads(line) for line in found.splitlines()]


class Keeper:
    """Renews the session that the process `worker` has last named, whenever its renewal is late."""

    route: Route

    def __init__(self, worker: int, ttl_ms: int, pipes: Pipes) -> None:
        self._worker = worker
        self._ttl_ms = ttl_ms
        self._pipes = pipes
        self._session: int = 0
        self._renewed_ms: int = 0
        self._sent_ms = 0  # when the oldest unanswered renewal was sent, or 0
        self._stuck_at_ms = 0

    async def run(self) -> None:
        """Return when the worker has ended. Its forks may keep the pipe open, so the parent process
        is checked too."""
        while not self._pipes.is_closed and os.getppid() == self._worker:
            is_late = monotonic_ms() >= self._renewed_ms + self._ttl_ms * LATE_SHARE
            if self._session and is_late and not is_stopped(self._worker):
                self._renew()
            await self._pipes.wait(STEP_SECONDS)
            for session, renewed_ms in self._pipes.receive():
                if session != self._session or renewed_ms > self._renewed_ms:
                    self._session, self._renewed_ms, self._sent_ms = session, renewed_ms, 0

    def _renew(self) -> None:
        now = monotonic_ms()
        if self._sent_ms and now >= self._stuck_at_ms:
            self._stuck_at_ms = now + STUCK_MS
            self.route.give_up()
        elif self.route.send(Submit(1, pack((self._session, 0, [(_SEQUENCE, encode(KeepAlive()))])))):
            self._pipes.send("sent")
            if not self._sent_ms:
                self._sent_ms, self._stuck_at_ms = now, now + STUCK_MS

    def on_up(self) -> None:
        self._stuck_at_ms = monotonic_ms() + STUCK_MS

    def on_records(self, records: list[WireRecord]) -> None:
        """Report each reply and notice, because it may have been meant for the worker. The member
        repeats replies and grants when the worker asks, but not cancellations."""
        for record in records:
            if isinstance(record, Reply):
                self._on_reply(record)
            elif isinstance(record, NoticeMessage) and record.kind == "cancel":
                token, _, reason = unpack(record.payload)
                self._pipes.send("cancel", token, reason)
        self._pipes.send("received")

    def _on_reply(self, reply: Reply) -> None:
        for session, seq, value in unpack_replies(reply.replies):
            if (session, seq) != (self._session, _SEQUENCE) or not self._sent_ms:
                continue
            if value[0] and value[1] == "session_expired":
                self._session = 0
            else:
                self._renewed_ms, self._sent_ms = self._sent_ms, 0
                self._pipes.send("renewed", session, self._renewed_ms)


def is_stopped(process: int) -> bool:
    """Return whether a signal or a debugger has stopped the process, or its state is unknown."""
    try:
        if os.path.exists("/proc/self/stat"):
            state = Path(f"/proc/{process}/stat").read_bytes().rpartition(b")")[2]
        else:
            state = subprocess.check_output(["ps", "-o", "stat=", "-p", str(process)])
    except (OSError, subprocess.CalledProcessError):
        return True
    return state.strip()[:1] in b"TtZ"


def main(
    worker: int,
    ttl_ms: int,
    addresses: Sequence[str],
    cluster: str | None,
    secret_file: str | None,
    tls_files: Sequence[str] | None,
) -> None:
    logging.disable()  # The worker logs the same problems of the connection.
    tls = None if tls_files is None else Tls(TlsPaths(*map(Path, tls_files)))
    credentials = Credentials(open_secrets(None if secret_file is None else Path(secret_file)), tls)
    party = PeerIdentity(cluster_id=b"" if cluster is None else cluster_id_of(cluster))
    keeper = Keeper(worker, ttl_ms, Pipes(0, 1))

    async def keep() -> None:
        members, name = parse_addresses(addresses), f"lease keeper of process {worker}"
        keeper.route = Route(
            members, credentials, DiallerRole.CLIENT, party, name, keeper.on_records, keeper.on_up
        )
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keeper.route.run)
            await keeper.run()
            nursery.cancel_scope.cancel()

    trio.run(keep)
