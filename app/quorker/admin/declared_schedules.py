"""Keeps the recurring jobs in the cluster in step with the newest code that is running.

Every member and every worker stores the recurring jobs of its code when it starts. That alone is
not enough in a rolling deploy: an old process that restarts after a new one would bring the old
schedule back, and nothing would correct it. So the processes need to know which code is newer, and
whether that code is still running.

A *version* is a fingerprint of all the declarations of an app. The cluster has two records of it:

* A sorted set lists the versions in the order in which they first started, each with the ids that
  it declares. A version is newer if it comes later in this set.
* A lock says that the version is running. One of its processes holds the lock and the others wait
  for it, so the lock is free only after the session of the last one has ended.

A process stores a recurring job unless a newer version that is running declares the same id. The
holder of the lock also checks every few seconds whether other code has replaced a definition, and
applies the same rule again. That completes a rollback when the last newer process has stopped. It
also repairs what a race has overwritten. A check that finds nothing to do is repeated only when its
result may differ (`QuietCheck`), so an idle process does not read its recurring jobs.

The decision is made for each id, because two services can share the name of an app and declare
different recurring jobs. For the same reason, nothing is ever removed here.

A recurring job that was deleted from the code is *suspended* instead, which any declaration undoes.
A process that finds such a leftover when it starts is newer than the code that stored it. The order
of the set cannot say so, because deleting the latest recurring job brings back an earlier
fingerprint. If the process has the leftover's task, it watches the versions that declare the
leftover, and suspends it when none has run for `SUSPEND_SECONDS`.

A cluster that was replaced by an empty one, or restored from a backup, may lack what a running
process has stored. The process then begins again, as if it had just started. It notices a new
cluster by its identity, or because the cluster no longer lists its version.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager, suppress
from functools import partial
from hashlib import blake2b
from typing import Final, Literal

lazy import trio

from quorker.admin.declared_tasks import publish
from quorker.client.lock_requests import LockRequest, join_line, submit_release
from quorker.client.operations import ConnectionHost, run_operation
from quorker.recurring import managing_app
from quorker.schedules import list_recurring, store_recurring
from quorker.tasks import AppHost
from quorker_core.errors import QuorkerError, Rejected
from quorker_core.jobs.commands.catalogue import AddToSet, RemoveFromSet, SuspendRecurring, encode
from quorker_core.jobs.queries.rows import LockRow, RecurringRow, TicketRow
from quorker_core.packing import Decoded
from quorker_transport.connection import Connection
from quorker_transport.loggers import get_logger
from quorker_transport.side_work import keep_running

logger = get_logger("quorker.recurring")

LOCK_PREFIX: Final = "quorker:schedules:"
CHECK_SECONDS: Final = 5.0
SUSPEND_SECONDS: Final = 30.0
RETRY_SECONDS: Final = 1.0
VERSIONS_KEPT: Final = 20
ROWS_AT_A_TIME: Final = 100


@asynccontextmanager
async def declaring(app: AppHost, connection: Connection) -> AsyncGenerator[None]:
    """Keep the app's recurring jobs stored in the cluster while the block runs, and publish the
    descriptions of the app's tasks. The block starts without waiting for either, because the
    cluster may not have a leader yet."""
    outer = app.stored_schedules
    stored = set[str]()
    app.stored_schedules = stored
    try:
        async with trio.open_nursery() as nursery:
            declare = partial(_declare_in_each_cluster, app, connection, stored)
            nursery.start_soon(keep_running, "storing recurring jobs and task descriptions", declare)
            yield
            nursery.cancel_scope.cancel()
    finally:
        app.stored_schedules = outer


def vanished(rows: Iterable[RecurringRow], app: AppHost) -> list[str]:
    """Return the ids of the recurring jobs that the code of this app no longer declares."""
    return [row.id for row in rows if managing_app(row) == app.name and row.id not in app.declared]


async def _declare_in_each_cluster(app: AppHost, connection: Connection, stored: set[str]) -> None:
    while True:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(
                _until_answered, lambda: run_operation(publish({**app.tasks}), ConnectionHost(connection))
            )
            await _declare(app, connection, stored)
            nursery.cancel_scope.cancel()
        logger.warning(
            "the cluster was replaced or restored, so app %s stores its recurring jobs and the "
            "descriptions of its tasks again",
            app.name,
        )


async def _declare(app: AppHost, connection: Connection, stored: set[str]) -> None:
    """Keep the app's recurring jobs stored, and add their ids to `stored`. Return when another
    cluster has taken this one's place."""
    declarer = Declarer(app, connection)
    leftovers = Leftovers(app, connection, declarer.version)
    at_start = [*app.declared]
    try:
        if app.declared:
            await _until_answered(declarer.start)
        stored.update(at_start)
        logger.debug("app %s has declared %s recurring jobs", app.name, len(app.declared))
        # A process without tasks lacks the app's code, so it would report every recurring job as
        # removed.
        if app.tasks:
            await _until_answered(leftovers.find)
        while not declarer.is_in_another_cluster():
            await trio.sleep(CHECK_SECONDS)
            if len(app.declared) > len(stored):  # Their modules were imported after the start.
                late = app.declared.keys() - stored
                await declarer.add_late(late)
                stored |= late
            if app.declared:
                await _until_answered(declarer.check)
            await _until_answered(leftovers.check)
    finally:
        declarer.leave()


async def _until_answered(step: Callable[[], Awaitable[None]]) -> None:
    """Repeat a step until the cluster answers. Every step is safe to repeat."""
    while True:
        try:
            return await step()
        except QuorkerError as error:
            logger.debug("retrying a request for recurring jobs: %s", error)
        await trio.sleep(RETRY_SECONDS)


def _fingerprint(value: object) -> str:
    return blake2b(repr(value).encode(), digest_size=6).hexdigest()


async def _is_held(connection: Connection, lock: str) -> bool:
    return (await connection.query("lock", {"resource": lock}, consistency="linearizable")).value is not None


async def _read_rows(connection: Connection, ids: Iterable[str]) -> list[RecurringRow]:
    """Return the rows of these recurring jobs. Neighbours in the order of ids share a query."""
    wanted = set(ids)
    rows: list[RecurringRow] = []
    after = ""
    for recurring_id in sorted(wanted):
        while after < recurring_id:
            args = {"after": max(after, recurring_id[:-1]), "limit": ROWS_AT_A_TIME}
            page = [*map(RecurringRow.of, (await connection.query("recurring:list", args)).value)]
            rows += [row for row in page if row.id in wanted]
            if len(page) < ROWS_AT_A_TIME:
                return rows
            after = page[-1].id
    return rows


class QuietCheck:
    """Remembers that a check of the recurring jobs has found nothing to do. That stays true until a
    recurring job changes, or a version of the app stops on which the check has relied."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._digest: int | None = None
        self._locks: list[str] | None = None  # None unless the last check has found nothing to do

    async def is_due(self) -> bool:
        """Return whether the check must be made again. Call this directly before it."""
        before = self._digest
        locks = self._locks
        self._locks = None
        self._digest = await self._read_digest()
        if locks is None or self._digest is None or self._digest != before:
            return True
        if not all([await _is_held(self._connection, lock) for lock in locks]):
            return True
        self._locks = locks
        return False

    def found_nothing(self, locks: Iterable[str]) -> None:
        """Note that there is nothing to do while the versions with these locks are running."""
        self._locks = sorted(set(locks))

    async def _read_digest(self) -> int | None:
        try:
            digest: int = (await self._connection.query("recurring:digest", {})).value
        except Rejected as refused:
            if refused.reason != "invalid_input":
                raise
            return None  # A member of 0.12.0 lacks the query.
        return digest


class Version:
    """Registers this process's version of the recurring jobs in the cluster, and finds the newer
    versions that are running."""

    def __init__(self, app: AppHost, connection: Connection, ids: Iterable[str] | None = None) -> None:
        self._connection = connection
        self._key = LOCK_PREFIX + app.name
        self._ids = sorted(app.declared if ids is None else ids)
        self._name = _fingerprint([encode(app.declared[each].command) for each in self._ids])
        self._entry = " ".join([self._name, *map(_fingerprint, self._ids)])
        self._own_lock = self._lock(self._entry)
        # This is the lock's token, or the ticket that identifies this process's waiting request for
        # the lock.
        self._ticket = 0
        self._was_listed = False
        self.was_forgotten = False  # whether the cluster has lost its record of this version

    async def join(self) -> None:
        """Record in the cluster that this version of the app's recurring jobs is running. A refusal
        is ignored, so that a full store does not stop this process from declaring its recurring
        jobs."""
        with suppress(Rejected):
            if not self._ticket:
                _, self._ticket = await join_line(self._connection, LockRequest(self._own_lock, 0, None))
            entries = await self._entries()
            if self._entry not in entries:
                self.was_forgotten |= self._was_listed
                position = max(entries.values(), default=0.0) + 1
                await self._connection.submit(AddToSet(self._key, self._entry, position))
                await self._forget([*entries][:-VERSIONS_KEPT])
            self._was_listed = True

    def leave(self) -> None:
        if self._ticket:
            with suppress(QuorkerError):  # If the connection is closed, its locks have ended anyway.
                submit_release(self._connection, self._own_lock, self._ticket)

    async def is_waiting(self) -> bool:
        """Return whether another process holds the lock that marks this version as running. If this
        process's request for the lock was lost because its session ended, request the lock
        again."""
        state = await self._lock_state()
        if state == "lost":
            self._ticket = 0
            await self.join()
            state = await self._lock_state()
        return state == "waiting"

    async def _lock_state(self) -> Literal["held", "waiting", "lost"]:
        if not self._ticket:
            return "lost"
        resource = self._own_lock
        request = TicketRow.of(await self._query("lock_ticket", resource=resource, ticket=self._ticket))
        if request.waiting:
            return "waiting"
        lock = await self._query("lock", resource=resource)  # A request that never waited has no ticket.
        return "held" if request.token or (lock and LockRow.of(lock).token == self._ticket) else "lost"

    async def superseded_ids(self) -> dict[str, str]:
        """Return the ids of this process's recurring jobs that a newer, running version of the app
        also declares, each with the lock of such a version."""
        entries = [*await self._entries()]
        newer = entries[entries.index(self._entry) + 1 :] if self._entry in entries else []
        return await self._declared_by(newer, self._ids)

    async def declared_by_running(self, ids: Iterable[str]) -> dict[str, str]:
        """Return those of `ids` that any running version of the app declares, each with the lock of
        such a version."""
        return await self._declared_by(await self._entries(), ids)

    async def _declared_by(self, entries: Iterable[str], ids: Iterable[str]) -> dict[str, str]:
        wanted = {_fingerprint(each): each for each in ids}
        found: dict[str, str] = {}
        for entry in entries:
            theirs = {wanted[each] for each in entry.split()[1:] if each in wanted} - found.keys()
            if theirs and await self._is_running(entry):
                found |= dict.fromkeys(theirs, self._lock(entry))
        return found

    async def _entries(self) -> dict[str, float]:
        """Return the versions that the cluster has recorded, oldest first, each with its position
        in the sorted set."""
        return dict(await self._query("set_scores", key=self._key, first=0, last=10 * VERSIONS_KEPT))

    async def _forget(self, entries: list[str]) -> None:
        for entry in entries:
            if not await self._is_running(entry):
                await self._connection.submit(RemoveFromSet(self._key, entry))

    async def _is_running(self, entry: str) -> bool:
        return await _is_held(self._connection, self._lock(entry))

    def _lock(self, entry: str) -> str:
        return f"{self._key}:{entry.partition(' ')[0]}"

    async def _query(self, name: str, **args: object) -> Decoded:
        """Run a linearizable query, because an outdated answer could undo a deploy."""
        return (await self._connection.query(name, args, consistency="linearizable")).value


class Declarer:
    """Stores in the cluster the recurring jobs that the code of this process declares."""

    def __init__(self, app: AppHost, connection: Connection) -> None:
        self.version = Version(app, connection)
        self._late_versions: list[Version] = []
        self._app = app
        self._connection = connection
        self._unstored = set(app.declared)
        # Maps the id of a recurring job to a revision that is known to match this code.
        self._own_revisions: dict[str, int] = {}
        self._refused: set[str] = set()
        self._identity = connection.cluster_identity
        self._quiet = QuietCheck(connection)

    def is_in_another_cluster(self) -> bool:
        """Return whether the cluster has been replaced or restored since the first call."""
        identity = self._connection.cluster_identity
        self._identity = self._identity or identity
        return identity != self._identity or self.version.was_forgotten

    async def start(self) -> None:
        await self.version.join()
        superseded = await self.version.superseded_ids()
        for recurring_id in sorted(superseded):
            logger.info(
                "recurring job %s is left as newer code of app %s declares it, while that code is running",
                recurring_id,
                self._app.name,
            )
        await self.store_all(self._unstored - superseded.keys(), {})

    async def add_late(self, ids: set[str]) -> None:
        """Store recurring jobs that were declared after the start. They form a version of their
        own, so that no other process takes them for leftovers."""
        version = Version(self._app, self._connection, ids)
        self._late_versions.append(version)
        await _until_answered(version.join)
        await self.store_all(ids, {})

    def leave(self) -> None:
        for version in (self.version, *self._late_versions):
            version.leave()

    async def check(self) -> None:
        """Store the recurring jobs that could not be stored before, or that other code has
        replaced or suspended."""
        is_waiting = [await version.is_waiting() for version in (self.version, *self._late_versions)]
        if all(is_waiting) or not await self._quiet.is_due():
            return
        unknown = await self._unknown_revisions()
        doubtful = self._unstored | unknown.keys()
        superseded = await self.version.superseded_ids() if doubtful else {}
        if outdated := doubtful - superseded.keys():
            await self.store_all(outdated, unknown)
        else:
            self._quiet.found_nothing(superseded[each] for each in doubtful)

    async def _unknown_revisions(self) -> dict[str, int]:
        """Return the recurring jobs that another version of this app may have overwritten, as a map
        from id to stored revision.

        A recurring job that was changed or removed at run time is left alone, and so is one that
        has stopped with an error. Both kinds are stored again when a process starts.
        """
        rows = await _read_rows(self._connection, self._app.declared)
        managed = [row for row in rows if not row.error and managing_app(row) == self._app.name]
        return {row.id: row.revision for row in managed if row.revision != self._own_revisions.get(row.id)}

    async def store_all(self, ids: set[str], revisions: dict[str, int]) -> None:
        async with trio.open_nursery() as nursery:  # Commands that are sent together share a log entry.
            for recurring_id in sorted(ids):
                store = partial(self._store, recurring_id, revisions.get(recurring_id, 0))
                nursery.start_soon(_until_answered, store)

    async def _store(self, recurring_id: str, revision: int) -> None:
        """Store one recurring job. `revision` is the revision that was last read from the cluster,
        or 0 if none was read."""
        operation = store_recurring(self._app.declared[recurring_id].command)
        try:
            has_changed = await run_operation(operation, ConnectionHost(self._connection))
        except Rejected as refused:
            if recurring_id not in self._refused:
                logger.error("recurring job %s is not stored: %s", recurring_id, refused)
            self._refused.add(recurring_id)
            return
        if not has_changed:
            self._own_revisions[recurring_id] = revision
        elif revision or recurring_id in self._refused:
            logger.warning(
                "recurring job %s was set to the definition in the code of this process", recurring_id
            )
        self._unstored.discard(recurring_id)
        self._refused.discard(recurring_id)


class Leftovers:
    """Suspends the recurring jobs that earlier code of the app has declared for a task of this
    process, once that code no longer runs."""

    def __init__(self, app: AppHost, connection: Connection, version: Version) -> None:
        self._app = app
        self._connection = connection
        self._version = version
        self._ids: list[str] = []
        self._quiet = QuietCheck(connection)
        # Maps an id and its revision to the time since which every check has found it undeclared.
        self._undeclared_since: dict[tuple[str, int], float] = {}
        self._refused: set[str] = set()

    async def find(self) -> None:
        rows = await run_operation(list_recurring("linearizable"), ConnectionHost(self._connection))
        self._ids = vanished(rows, self._app)
        gone = set(self._ids)
        for row in rows:
            if row.id in gone and row.task not in self._app.tasks and not row.suspended:
                self._warn(row.id, f"this code does not have its task {row.task}")

    async def check(self) -> None:
        # If the cluster does not answer, the wait begins again, as nobody knows what ran meanwhile.
        before = self._undeclared_since
        self._undeclared_since = {}
        if not self._ids or not await self._quiet.is_due():
            return
        rows = await self._active_rows()
        declared = await self._version.declared_by_running(row.id for row in rows) if rows else {}
        now = trio.current_time()
        undeclared = [(row.id, row.revision) for row in rows if row.id not in declared]
        if not undeclared:
            self._quiet.found_nothing(declared.values())
        since = {each: before.get(each, now) for each in undeclared}
        for each in undeclared:
            if now - since[each] >= SUSPEND_SECONDS:
                await self._suspend(*each)
                del since[each]
        self._undeclared_since = since

    async def _active_rows(self) -> list[RecurringRow]:
        """Return the leftovers that still exist, are not suspended, and run a task of this code."""
        rows = await _read_rows(self._connection, self._ids)
        gone = set(vanished(rows, self._app))
        return [row for row in rows if row.id in gone and row.task in self._app.tasks and not row.suspended]

    async def _suspend(self, recurring_id: str, revision: int) -> None:
        try:
            has_changed = await self._connection.submit(SuspendRecurring(recurring_id, revision))
        except Rejected as refused:
            if recurring_id not in self._refused:
                self._warn(recurring_id, f"it cannot be suspended yet ({refused})")
            self._refused.add(recurring_id)
            return
        if has_changed:
            logger.warning(
                "recurring job %s is suspended, because no running code of app %s declares it: remove it "
                "with `quorker cron prune`",
                recurring_id,
                self._app.name,
            )

    def _warn(self, recurring_id: str, why: str) -> None:
        logger.warning(
            "recurring job %s is no longer declared by app %s, but still fires, because %s: remove it "
            "with `quorker cron prune` or `quorker cron rm %s`",
            recurring_id,
            self._app.name,
            why,
            recurring_id,
        )
