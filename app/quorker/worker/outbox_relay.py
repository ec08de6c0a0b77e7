"""Turns the rows of an outbox into jobs.

A relay reads the first rows, enqueues their jobs, and deletes the rows. It can die or freeze at any
point, because the unique keys of the jobs make it harmless to send a row again (`quorker.outbox`).

Each worker runs a relay, and relays take no locks. All of them send the rows in the order of their
ids, and a row goes only after the earlier ones have been accepted. So several relays keep the order
too. They would only repeat each other's work, so a relay pauses when it finds that another one has
sent its first row.

A relay has a thread of its own. A database that hangs therefore blocks neither the event loop,
which renews the leases, nor a slot.
"""

import sys
import threading
import time
from collections.abc import AsyncGenerator, Sequence
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Final, NamedTuple

import trio

from quorker.client.enqueueing import fits_one_command, submit_unique
from quorker.client.gateway import Gateway, QueryRequest
from quorker.client.operations import run_operation_sync
from quorker.outbox import ROW_VERSION
from quorker.records import users_key
from quorker.tasks import AppHost
from quorker.telemetry.messaging import OutboxHealth
from quorker.values.printable import printable
from quorker_core.errors import InvalidInput, ProtocolError, Rejected, abridged
from quorker_core.jobs.commands.bounds import BadCommand
from quorker_core.jobs.commands.catalogue import EnqueueJobs, NewJob
from quorker_core.jobs.commands.new_job import UNIQUE_HEADER
from quorker_core.jobs.options.key_scopes import tenant_of
from quorker_transport.client.session_driver import LEVEL_HINT
from quorker_transport.clock import wall_ms
from quorker_transport.loggers import get_logger
from quorker_transport.side_work import side_thread
from quorker_transport.threads import in_thread

if TYPE_CHECKING:  # `NamedTuple` would resolve a lazy import, and few workers have an outbox.
    from quorker.outbox import BaseOutbox, OpenTable, OutboxTable, Row

logger = get_logger("quorker.outbox")

PAGE_ROWS: Final = 200
PAUSE_SECONDS: Final = 1.0  # after an error, a refusal, or a row that another relay has sent
SUMMARY_SECONDS: Final = 5.0
WARN_SECONDS: Final = 60.0
STOP_SECONDS: Final = 1.0
FINAL_REFUSALS: Final = frozenset(
    {"bad_command", "batch_ended", "key_held", "not_found", "waits_for_itself", "wrong_condition"}
)
"""A row that is refused for one of these reasons is set aside. After any other refusal it waits."""


class _Decoded(NamedTuple):
    row: Row
    jobs: tuple[NewJob, ...]


class Relay:
    """Moves rows from an open table to the cluster.

    `undeleted` has the rows that are jobs already, and is kept when the table is opened again. They
    are deleted before anything is read, because the store may have forgotten their keys by then.
    """

    def __init__(self, name: str, table: OutboxTable, gateway: Gateway, undeleted: list[Row]) -> None:
        self.over_quota: dict[str, Rejected] = {}  # The rows of these tenants are passed over.
        self.has_rival = False  # whether another relay was the first to send the last page
        self.moved = 0
        self.name = name
        self._table = table
        self._gateway = gateway
        self._undeleted = undeleted
        self._moved_before_page = 0

    def move_page(self) -> int:
        """Enqueue the jobs of the first rows, and return how many rows were read. Raises `Rejected`
        if all rows must wait, and the errors of the connection and of the database."""
        self._delete()
        self.has_rival = False
        self._moved_before_page = self.moved
        rows = self._table.read(PAGE_ROWS, self.over_quota.keys())
        self._send([decoded for row in rows if (decoded := self._decode(row))])
        return len(rows)

    def _delete(self, *sent: Row) -> None:
        self._undeleted.extend(sent)
        if self._undeleted:
            self._table.delete(self._undeleted)
            self.moved += len(self._undeleted)
            self._undeleted.clear()

    def _decode(self, row: Row) -> _Decoded | None:
        try:
            return _Decoded(row, row.decode())
        except (ProtocolError, BadCommand) as error:
            self._set_aside(row, f"the row is damaged: {error}")
            return None

    def _send(self, given: Sequence[_Decoded]) -> None:
        """Send rows in one command. A command is refused as a whole, so halve a refused list until
        the row that is to blame is alone."""
        rows = [each for each in given if each.row.tenant not in self.over_quota]
        if not rows:
            return
        jobs = _joined(rows)
        if len(rows) == 1 or fits_one_command(EnqueueJobs(jobs)):
            refusal = self._submit(jobs)
            if refusal is None:
                self._delete(*(each.row for each in rows))
                return
            if len(rows) == 1:
                self._on_refused(rows[0], refusal)
                return
        self._send(rows[: len(rows) // 2])
        self._send(rows[len(rows) // 2 :])

    def _submit(self, jobs: tuple[NewJob, ...]) -> Rejected | None:
        try:
            _, existed = run_operation_sync(submit_unique(jobs, None), self._gateway)
        except Rejected as refusal:
            return refusal
        except InvalidInput as error:  # The client refuses a command that is too large.
            return Rejected("bad_command", str(error))
        if self.moved == self._moved_before_page and existed[0] and not users_key(jobs[0].unique_key):
            self.has_rival = True
        return None

    def _on_refused(self, refused: _Decoded, refusal: Rejected) -> None:
        # The store also refuses a row that it has accepted before, if the store has become full or
        # the job's batch has ended since.
        if all(map(self._exists, refused.jobs)):
            self._delete(refused.row)
        elif refusal.reason in FINAL_REFUSALS and LEVEL_HINT not in refusal.detail:
            self._set_aside(refused.row, str(refusal))
        elif refusal.reason == "over_quota":
            self.over_quota[refused.row.tenant] = refusal
        else:
            raise refusal

    def _exists(self, job: NewJob) -> bool:
        arguments = {"key": job.unique_key}
        if users_key(job.unique_key):  # The jobs of other tasks and tenants may have the same text.
            arguments |= {"task": dict(job.headers).get(UNIQUE_HEADER, job.task), "tenant": tenant_of(job)}
        request = QueryRequest("unique_key_holder", arguments, "linearizable")
        return self._gateway.request_blocking(request) is not None

    def _set_aside(self, row: Row, why: str) -> None:
        problem = printable(abridged(why))
        self._table.set_aside(row, problem)
        logger.error(
            "row %d (%s) of the outbox %s cannot become a job, and is set aside: %s. Delete the row, or set "
            "its column `problem` to NULL to send it again",
            *(row.id, printable(row.task), self.name, problem),
        )


def _joined(rows: Sequence[_Decoded]) -> tuple[NewJob, ...]:
    """Return the jobs of all rows. A job of a chain names its parent by position."""
    joined: list[NewJob] = []
    for each in rows:
        first = len(joined)
        for job in each.jobs:
            is_linked = job.parent_id.startswith("#")
            joined.append(job._replace(parent_id=f"#{first + int(job.parent_id[1:])}") if is_linked else job)
    return tuple(joined)


def relay_now(name: str, open_table: OpenTable, gateway: Gateway) -> int:
    """Move all rows that the store accepts now, for a test, and return their number. Raises the
    errors of the database."""
    with open_table() as table:
        relay = Relay(name, table, gateway, [])
        try:
            while relay.move_page():
                pass
        except Rejected as refusal:
            logger.warning("the rows of the outbox %s wait: %s", name, refusal)
        return relay.moved


class RelayThread(threading.Thread):
    """Runs the relay of one outbox until `stopping` is set, and keeps its `health` up to date."""

    def __init__(self, outbox: BaseOutbox, gateway: Gateway) -> None:
        super().__init__(name="quorker-outbox", daemon=True)
        self.health = OutboxHealth()
        self.stopping = threading.Event()
        self._outbox = outbox
        self._gateway = gateway
        self._undeleted: list[Row] = []
        self._turn_began = time.monotonic()
        self._summary_due = 0.0
        self._warning_due: dict[str, float] = {}

    def run(self) -> None:
        if self._outbox.has_one_connection:
            self._warn("pool", "its engine has only one connection: use a database file, or app.testing()")
            return
        side_thread("quorker-outbox-watch", self._watch_for_hang).start()
        while not self.stopping.is_set():
            self._turn_began = time.monotonic()
            try:
                with self._outbox.open_table() as table:
                    self._relay(table)
            except Exception as error:  # noqa: BLE001  # Each database driver has its own errors.
                self._warn("error", f"{type(error).__name__}: {error}".splitlines()[0])
                self.stopping.wait(PAUSE_SECONDS)

    def _watch_for_hang(self) -> None:
        """Warn about a blocked relay, because database drivers wait forever by default."""
        while not self.stopping.wait(WARN_SECONDS / 20):
            if (seconds := time.monotonic() - self._turn_began - self._outbox.poll_seconds) > WARN_SECONDS:
                self._warn(
                    "hang",
                    f"the relay has waited {seconds:.0f} s for an answer: look for a lock on the table, or "
                    f"restart the worker if its connection to the database is dead",
                )

    def _relay(self, table: OutboxTable) -> None:
        relay = Relay(self._outbox.name, table, self._gateway, self._undeleted)
        retry_due = 0.0
        while not self.stopping.is_set():
            self._turn_began = time.monotonic()
            self._update_health(table)
            is_drained = relay.move_page() < PAGE_ROWS
            if is_drained and relay.over_quota and time.monotonic() >= retry_due:
                self._warn("quota", str(relay.over_quota.popitem()[1]))
                relay.over_quota.clear()
                retry_due = time.monotonic() + PAUSE_SECONDS
            if relay.has_rival:
                self.stopping.wait(max(PAUSE_SECONDS, self._outbox.poll_seconds))
            elif is_drained:
                self.stopping.wait(self._outbox.poll_seconds)

    def _update_health(self, table: OutboxTable) -> None:
        if time.monotonic() < self._summary_due:
            return
        found = table.summary()
        now_ms = wall_ms()
        self._summary_due = time.monotonic() + SUMMARY_SECONDS
        self.health.oldest_seconds = max(0, now_ms - (found.oldest_ms or now_ms)) / 1000
        self.health.set_aside = found.set_aside
        self.health.checked_wt = now_ms
        if (version := found.newest_version or 0) > ROW_VERSION:
            self._warn(
                "version",
                f"some have version {version}, but this worker reads only up to {ROW_VERSION}: upgrade it",
            )
        if self.health.oldest_seconds > WARN_SECONDS:
            self._warn_of_other_apps(table.other_apps(now_ms - round(WARN_SECONDS * 1000)))

    def _warn_of_other_apps(self, names: Sequence[str]) -> None:
        for name in sorted(names):
            problem = (
                f"no worker of the App {name!r} has relayed its rows for {WARN_SECONDS:.0f} s: start one"
            )
            if name == self._outbox.app_name:
                remedy = " that has the task in their column `task`, which this worker lacks"
            else:
                remedy = f". If that App is called {self._outbox.app_name!r} now, write this name into their column `app`"
            self._warn(f"app {name}", problem + remedy)

    def _warn(self, kind: str, why: str) -> None:
        if (now := time.monotonic()) >= self._warning_due.get(kind, now) and not self.stopping.is_set():
            self._warning_due[kind] = now + WARN_SECONDS
            logger.warning("rows of the outbox %s wait: %s", self._outbox.name, printable(abridged(why)))


@asynccontextmanager
async def run_relays(app: AppHost, gateway: Gateway, health: dict[str, OutboxHealth]) -> AsyncGenerator[None]:
    """Run a relay for each outbox while the block runs, and put its metrics into `health`. A relay
    whose database hangs is left behind at the end."""
    app.has_started_relays = True
    outboxes = [*app.outboxes]
    if not outboxes and "quorker.contrib.django.outbox.models" in sys.modules:
        logger.warning(
            "INSTALLED_APPS has the table of the outbox, but the App of this worker has no Outbox, so the "
            "worker relays no rows: create the Outbox in a module that workers import, such as a tasks.py"
        )
    threads = [RelayThread(outbox, gateway) for outbox in outboxes]
    for number, (outbox, thread) in enumerate(zip(outboxes, threads, strict=True), 1):
        health[f"{outbox.name}-{number}" if outbox.name in health else outbox.name] = thread.health
        thread.start()
        logger.info("this worker relays the rows of the outbox %s", outbox.name)
    try:
        yield
    finally:
        app.has_started_relays = False
        for thread in threads:
            thread.stopping.set()
        with trio.CancelScope(shield=True):
            for thread in threads:
                await in_thread(thread.join, STOP_SECONDS)
