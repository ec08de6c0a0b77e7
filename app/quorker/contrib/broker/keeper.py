"""Implements the worker's side of the lease keeper.

Celery and Dramatiq can run tasks in the process that holds their messages. A task that keeps the
GIL stops every thread of that process, including the one that renews the session. So the worker
tells a separate process (`keeper_process.py`) when it last renewed the session. That process renews
the session only when the worker is late, so it costs no log entries otherwise.

The worker is late if it has not renewed for half a lease. It keeps its prefetched tasks too.
"""

import json
import os
import subprocess
import sys
from collections.abc import AsyncGenerator
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path
from typing import Final

import trio

from quorker.contrib.broker.keeper_process import CHECK_SHARE, CONNECTION_FAILED, Pipes
from quorker.runtime.environment import ClientSettings
from quorker.runtime.interpreter import python_executable
from quorker_core.jobs.commands.catalogue import KeepAlive
from quorker_core.session_terms import LEASE_SHARE
from quorker_transport.client.client import Client
from quorker_transport.loggers import get_logger
from quorker_transport.side_work import keep_running

log = get_logger("quorker.broker")

HANG_SECONDS: Final = 3600.0  # The default of `hang_timeout` is Celery's visibility timeout on Redis.
_STARTER: Final = (
    # Only the worker acts on stop signals. The app's folders come last, so they hide no module.
    "import json, signal, sys; signal.signal(signal.SIGTERM, signal.SIG_IGN); "
    "sys.path += json.loads(sys.argv[1]); "
    "from quorker.contrib.broker.keeper_process import main; main(*json.loads(sys.argv[2]))"
)


class LeaseKeeper:
    """Controls the keeper process of one session. Use it only in the session's thread."""

    def __init__(self, client: Client, settings: ClientSettings) -> None:
        self._client = client
        self._settings = settings
        self._ttl_ms = client.driver.session.config.ttl_ms
        self._process: subprocess.Popen[bytes] | None = None
        self._pipes: Pipes | None = None
        self._resources = ExitStack()
        self._told_session = 0
        self._renewed = 0, 0  # The session that the keeper has last renewed, and when.

    def start(self) -> None:
        """Start the keeper process. If that fails, the worker continues without one."""
        if os.name != "posix":
            _warn("needs Linux or macOS")
            return
        addresses, cluster, secret, tls = self._settings[:4]
        assert secret is None or isinstance(secret, Path)  # Other users can read a command line.
        files = tls and (tls.certificate, tls.key, tls.authority)
        hang_ms = int(1000 * (self._settings.hang_timeout or HANG_SECONDS))
        try:
            reports = os.pipe()  # Standard output will not do, because any module may print there.
            self._resources.callback(os.close, reports[0])
            arguments = os.getpid(), self._ttl_ms, hang_ms, reports, addresses, cluster, secret, files
            words = [json.dumps(each, default=str) for each in (sys.path, arguments)]
            with open(reports[1], "wb"):  # Only the keeper keeps this end, so its exit is noticed at once.
                self._process = process = subprocess.Popen(
                    [python_executable(), "-P", "-c", _STARTER, *words],
                    stdin=subprocess.PIPE,
                    stdout=subprocess.DEVNULL,
                    pass_fds=reports,
                    start_new_session=True,
                )
        except OSError as error:
            _warn(f"cannot be started ({error})")
            return
        assert process.stdin is not None
        self._resources.enter_context(process)  # closes its input and waits for it
        self._resources.callback(process.kill)
        self._pipes = Pipes(reports[0], process.stdin.fileno())

    def close(self) -> None:
        self._process = self._pipes = None
        self._resources.close()

    def before_tasks(self) -> None:
        """Make sure that the keeper knows the session, before a task can take the GIL."""
        if self._client.session_id != self._told_session:
            self._tell()

    def deadline_ms(self) -> int:
        """Return until when the keeper's renewals hold the session's jobs, or 0."""
        self._take_reports()
        session_id, sent_ms = self._renewed
        is_current = session_id and session_id == self._client.session_id
        return sent_ms + int(self._ttl_ms * LEASE_SHARE) if is_current else 0

    async def run(self) -> None:
        """Keep the keeper informed, and replace it if somebody kills it or its connection fails."""
        while self._process is not None and self._pipes is not None:
            self._tell()
            await self._pipes.wait(self._ttl_ms * CHECK_SHARE / 1000)
            self._take_reports()
            if (code := self._process.poll()) is not None:
                self.close()
                may_recover = code < 0 or code == CONNECTION_FAILED
                self.start() if may_recover else _warn(f"has ended with exit code {code}")

    def _tell(self) -> None:
        session = self._client.driver.session
        self._told_session = session.session_id
        if self._pipes is not None:
            renewed_ms = session.lease_deadline_ms - int(self._ttl_ms * LEASE_SHARE)
            members = [str(each) for each in self._client.route.addresses if not isinstance(each, Path)]
            self._pipes.send(session.session_id, renewed_ms, *members)

    def _take_reports(self) -> None:
        """Act on the keeper's reports. A suspension may have followed the worker's last command,
        and only another command ends it."""
        reports = [] if self._pipes is None else self._pipes.receive()
        for report in reports:
            match report:
                case ["renewed", int(session_id), int(sent_ms)]:
                    self._renewed = session_id, sent_ms
                case ["cancel", int(token), str(reason)]:
                    self._client.driver.on_cancel(token, reason)
                case _:
                    pass
        if ["suspended"] in reports and self._client.route.is_up:
            self._client.submit_nowait(KeepAlive(), lambda _value, _error: None)


def _warn(what: str) -> None:
    log.warning("the lease keeper %s: a task that keeps the GIL for a whole lease may run again", what)


@asynccontextmanager
async def open_keeper(client: Client, settings: ClientSettings) -> AsyncGenerator[LeaseKeeper]:
    """Have the client's session renewed during the block, even while this process runs no Python
    code."""
    keeper = LeaseKeeper(client, settings)
    client.driver.extended_deadline_ms = keeper.deadline_ms
    keeper.start()
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_running, "informing the lease keeper", keeper.run)
            yield keeper
            nursery.cancel_scope.cancel()
    finally:
        keeper.close()
