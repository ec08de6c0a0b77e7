"""The lease keeper, a process that renews a worker's session while the worker cannot.

Meanwhile the worker gets no new jobs; `quorker_core.member.hung_workers` has the commands. The
keeper cannot tell a long call from one that never returns, so it gives up after `hang_timeout`, and
the worker loses its jobs within one more lease. The keeper says on the worker's standard error when
it takes over, and the leader logs a hang that lasts. A worker that cannot reconnect while its
keeper is connected, for example because it has no free file descriptors, is treated the same way.

The keeper never renews for a worker that is dead or stopped, and cannot renew from a machine that
is cut off. Such workers therefore lose their jobs as they would without a keeper (guarantee T5).
"""

import json
import logging
import os
import secrets
import subprocess
import sys
import time
import traceback
from collections.abc import Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Final

import trio

from quorker_core.member.hung_workers import KEEPER_SEQUENCE, keeper_groups
from quorker_core.packing import Decoded
from quorker_core.session import RENEW_SHARE
from quorker_core.wire.handshake import PeerIdentity, cluster_id_of
from quorker_core.wire.records import unpack
from quorker_core.wire.requests import DiallerRole, NoticeMessage, Reply, Submit, WireRecord, unpack_replies
from quorker_transport.client.route import Route
from quorker_transport.clock import monotonic_ms
from quorker_transport.network.credential_files import open_secrets
from quorker_transport.network.endpoint import parse_addresses
from quorker_transport.network.handshake import Credentials
from quorker_transport.network.tls import Tls, TlsPaths
from quorker_transport.side_work import RESTART_SECONDS

CHECK_SHARE: Final = 0.1  # The worker reports after each such share of a lease.
LATE_SHARE: Final = RENEW_SHARE + 1.5 * CHECK_SHARE
CONNECTION_FAILED: Final = 75  # After this exit code, the worker starts another keeper.
STEP_SECONDS: Final = 0.5
STUCK_MS: Final = 1500  # After this time without a reply, the keeper tries another connection.


class Pipes:
    """Carries lines of JSON between a worker and its keeper. Neither side ever waits for the other:
    a line is dropped if the pipe is full. A sender that has the reading end of its `outgoing` pipe,
    `unread`, makes room instead: it keeps the cancellations, and the newest line of other kinds."""

    def __init__(self, incoming: int, outgoing: int, unread: int | None = None) -> None:
        self.is_closed = False
        self._incoming = incoming
        self._outgoing = outgoing
        self._unread = unread
        os.set_blocking(incoming, False)
        os.set_blocking(outgoing, False)

    def send(self, *fields: object) -> None:
        if not self._write(fields) and self._unread is not None:
            older = Pipes(self._unread, self._outgoing).receive()
            newest = {line[0]: line for line in older if line[0] != "cancel"}
            for line in (*newest.values(), fields, *[each for each in older if each[0] == "cancel"]):
                self._write(line)

    def _write(self, fields: Sequence[object]) -> int:
        with suppress(OSError):  # A write of this size is never split.
            return os.write(self._outgoing, f"{json.dumps(fields)}\n".encode())
        return 0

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

    def __init__(self, worker: int, ttl_ms: int, hang_ms: int, pipes: Pipes) -> None:
        self._worker = worker
        self._ttl_ms = ttl_ms
        self._hang_ms = hang_ms
        self._pipes = pipes
        self._requests = count(1)  # A member closes a connection that repeats a number.
        self._nonce = secrets.randbits(60)
        self._session: int = 0
        self._renewed_ms: int = 0  # by the worker or by the keeper
        self._worker_renewed_ms: int = 0
        self._has_taken_over = False
        self._sent_ms = 0  # when the oldest unanswered renewal was sent, or 0
        self._stuck_at_ms = 0

    async def run(self) -> None:
        """Return when the worker has ended. Its forks may keep the pipe open, so the parent process
        is checked too."""
        while not self._pipes.is_closed and os.getppid() == self._worker:
            if self._silent_ms >= self._hang_ms:
                self._step_back("has reached its hang_timeout, so it loses its tasks: kill and restart it")
            elif self._is_needed:
                self._renew()
            await self._pipes.wait(STEP_SECONDS)
            for session, renewed_ms, *members in self._pipes.receive():
                self.route.learn(members)
                self._on_told(session, renewed_ms)

    @property
    def _is_needed(self) -> bool:
        is_late = monotonic_ms() >= self._renewed_ms + self._ttl_ms * LATE_SHARE
        may_renew = self._session != 0 and self._silent_ms < self._hang_ms
        return is_late and may_renew and not is_stopped(self._worker)

    @property
    def _silent_ms(self) -> int:
        return monotonic_ms() - self._worker_renewed_ms

    def _on_told(self, session: int, renewed_ms: int) -> None:
        if renewed_ms > self._worker_renewed_ms:
            self._worker_renewed_ms = renewed_ms
            self._step_back("responds again, and gets new tasks")
        if session != self._session or renewed_ms > self._renewed_ms:
            self._session = session
            self._renewed_ms = renewed_ms
            self._sent_ms = 0

    def _take_over(self) -> None:
        if not self._has_taken_over:
            self._has_taken_over = True
            self._log(
                f"has not renewed its lease for {self._silent_ms // 1000} s: a task keeps the GIL, or it cannot "
                f"connect. It gets no new tasks, and loses its own after {self._hang_ms / 1000:g} s (hang_timeout)"
            )

    def _step_back(self, why: str) -> None:
        if self._has_taken_over:
            self._has_taken_over = False
            self._log(why)

    def _log(self, what: str) -> None:
        """Write to the worker's standard error, because a hung worker cannot log."""
        with suppress(OSError):
            os.write(2, f"[{time.strftime('%F %T')}] quorker: worker {self._worker} {what}\n".encode())

    def _renew(self) -> None:
        now = monotonic_ms()
        groups = keeper_groups(self._session, self._ttl_ms, self._silent_ms, self._nonce)
        if self._sent_ms and now >= self._stuck_at_ms:
            self._stuck_at_ms = now + STUCK_MS
            self.route.give_up(STUCK_MS)
            return
        is_sent = self.route.send_together([Submit(next(self._requests), group) for group in groups])
        if is_sent and not self._sent_ms:
            self._sent_ms = now
            self._stuck_at_ms = now + STUCK_MS

    def on_up(self) -> None:
        self._stuck_at_ms = monotonic_ms() + STUCK_MS
        if self._sent_ms and self._is_needed:
            self._renew()

    def on_records(self, records: list[WireRecord]) -> None:
        """Report the replies, and pass cancellations on, because the worker may have no
        connection."""
        for record in records:
            if isinstance(record, Reply):
                self._on_reply(record)
            elif isinstance(record, NoticeMessage) and record.kind == "cancel":
                token, _, reason = unpack(record.payload)
                self._pipes.send("cancel", token, reason)

    def _on_reply(self, reply: Reply) -> None:
        for session, seq, value in unpack_replies(reply.replies):
            if (session, seq) == (0, self._nonce):
                self._pipes.send("suspended")
            if (session, seq) != (self._session, KEEPER_SEQUENCE) or not self._sent_ms:
                continue
            if value[0] and value[1] == "session_expired":
                self._session = 0
            else:
                self._renewed_ms = self._sent_ms
                self._sent_ms = 0
                self._pipes.send("renewed", session, self._renewed_ms)
                self._take_over()


def is_stopped(process: int) -> bool:
    """Return whether a signal or a debugger has stopped the process, or its state is unknown."""
    try:
        if os.path.exists("/proc/self/stat"):
            state = Path(f"/proc/{process}/stat").read_bytes().rpartition(b")")[2]
        else:
            state = subprocess.check_output(["ps", "-o", "stat=", "-p", str(process)])
    except OSError, subprocess.CalledProcessError:
        return True
    return state.strip()[:1] in b"TtZ"


def main(
    worker: int,
    ttl_ms: int,
    hang_ms: int,
    reports: Sequence[int],
    addresses: Sequence[str],
    cluster: str | None,
    secret_file: str | None,
    tls_files: Sequence[str] | None,
) -> None:
    logging.disable()  # The worker logs the same problems of the connection.
    tls = None if tls_files is None else Tls(TlsPaths(*map(Path, tls_files)))
    credentials = Credentials(open_secrets(None if secret_file is None else Path(secret_file)), tls)
    party = PeerIdentity(cluster_id=b"" if cluster is None else cluster_id_of(cluster))
    keeper = Keeper(worker, ttl_ms, hang_ms, Pipes(0, reports[1], unread=reports[0]))

    async def keep() -> None:
        members = parse_addresses(addresses)
        name = f"lease keeper of process {worker}"
        keeper.route = Route(
            members, credentials, DiallerRole.CLIENT, party, name, keeper.on_records, keeper.on_up
        )
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keeper.route.run)
            await keeper.run()
            nursery.cancel_scope.cancel()

    try:
        trio.run(keep)
    except Exception:  # noqa: BLE001  # It is printed.
        traceback.print_exc()
        time.sleep(RESTART_SECONDS)
        sys.exit(CONNECTION_FAILED)
