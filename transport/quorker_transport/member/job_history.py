"""Runs a member's history: writes and reads it in a thread, and fills its gaps from other members.

A member copies from another one as an ordinary client that only reads. Until the first job has
left memory, this module uses no file, thread or connection.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar

import trio

from quorker_core.errors import InvalidInput, NotApplied, QuorkerError, Rejected
from quorker_core.history import reads
from quorker_core.history.archive import Archive, Copy
from quorker_core.history.database import HistoryUnavailable
from quorker_core.history.queries import COPY_QUERY, GAPS_MAX, OWN_QUERY, RECORD_QUERY, STATUS_QUERY
from quorker_core.history.ranges import Ranges, union, without
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.queries import catalogue
from quorker_core.member.findings import HISTORY_GAP, Finding
from quorker_core.member.replica import Replica
from quorker_transport.client.client import Client, open_client
from quorker_transport.history.sqlite import FILE, SqliteDatabase
from quorker_transport.member.config import NodeConfig
from quorker_transport.threads import in_thread

log = logging.getLogger("quorker.transport.node")
T = TypeVar("T")

WRITE_SECONDS: Final = 0.25
REPAIR_SECONDS: Final = 5.0  # between two attempts to fill the same gaps
STALL_SECONDS: Final = 10.0
_RANGES: Final = bounds.many("ranges", bounds.many("range", bounds.TOKEN, 2, 2), 0, GAPS_MAX)


class HistoryService:
    """Connects an `Archive` with a running member. `peers` returns the addresses of the other
    members that are connected, and `free_bytes` the free space on the disk."""

    def __init__(
        self,
        config: NodeConfig,
        replica: Replica,
        peers: Callable[[], dict[int, str]],
        free_bytes: Callable[[], int],
    ) -> None:
        self.archive = Archive(config.history_database or SqliteDatabase(Path(config.data_dir, FILE)))
        self._config = config
        self._replica = replica
        self._peers = peers
        self._free_bytes = free_bytes
        self._turn = trio.Lock()
        self._in_use = threading.Lock()  # held by the thread, which outlives a cancelled caller
        self._has_looked = self._is_closed = self._has_logged_bug = False
        self._source: Client | None = None  # the member from which gaps are being filled

    @property
    def gaps(self) -> Ranges:
        state = self._replica.store.history
        return self.archive.gaps(state.forgotten, state.last)

    def findings(self) -> Iterator[Finding]:
        if self._has_looked and (missing := sum(stop - start for start, stop in self.gaps)):
            node, trouble = self._config.node_id, self.archive.trouble
            summary = f"the history of member {node} lacks up to {missing:,} finished jobs"
            yield HISTORY_GAP.found(f"{summary} ({trouble})" if trouble else summary, node)

    async def _perform(self, work: Callable[[Archive], T]) -> T:
        """Call `work` in a thread. Raises `NotApplied` if the history fails or stalls."""
        try:
            with trio.fail_after(STALL_SECONDS):
                async with self._turn:
                    return await in_thread(self._perform_alone, work, may_abandon=True)
        except Exception as error:  # damage can cause any error, and must not stop the member
            if not isinstance(error, HistoryUnavailable | trio.TooSlowError) and not self._has_logged_bug:
                self._has_logged_bug = True
                log.exception("node %s cannot use its history", self._config.node_id)
            why = str(error) or "the disk does not answer"
            raise NotApplied(
                f"member {self._config.node_id} cannot read its history ({why}): try again"
            ) from error
        finally:
            self._has_looked = True

    def _perform_alone(self, work: Callable[[Archive], T]) -> T:
        if not self._in_use.acquire(timeout=STALL_SECONDS):
            raise HistoryUnavailable
        try:
            if self._is_closed:
                raise HistoryUnavailable("the member has stopped")
            return self.archive.perform(work)
        finally:
            self._in_use.release()

    async def sync(self) -> None:
        """Make the history durable, if the disk allows it. What a crash then loses is a gap."""
        if self._replica.store.history.last:
            with suppress(NotApplied):
                await self._perform(Archive.sync)

    # ------------------------------------------------------------------ queries

    async def query(self, name: str, args: Any, from_memory: Callable[[], Any]) -> Any:
        """Answer a query from memory and disk, or with `from_memory` if it needs no history."""
        if name == STATUS_QUERY:
            return await self._status()
        if name == COPY_QUERY:
            return await self._perform(partial(Archive.copy, wanted=_ranges_in(args)))
        if name in (RECORD_QUERY, OWN_QUERY):
            catalogue.check("job", args)
            return await (self._record if name == RECORD_QUERY else self._own_job)(args["job_id"])
        read = reads.plan(self._replica.store, name, args)
        if read is None:
            return from_memory()
        for job_id in [args["job_id"]] if "job_id" in args else args.get("job_ids", ()):
            await self._copy_early(job_id)
        try:
            return await self._perform(read)
        except NotApplied:
            if name in reads.COUNTS:  # the status of a member must not depend on its history
                return from_memory()
            raise

    async def _status(self) -> dict[str, Any]:
        state = self._replica.store.history
        groups = await self._perform(lambda archive: archive.database.groups()) if state.last else []
        return {
            "member": self._config.node_id,
            "jobs": sum(group.jobs for group in groups if group.state),
            "bytes": sum(group.size for group in groups),
            "max_bytes": state.max_bytes,
            "memory_jobs": state.memory_jobs,
            "last": state.last,
            "forgotten": state.forgotten,
            "gaps": list(self.gaps[:GAPS_MAX]),
            "rules": [
                {"scope": scope, "name": name, **rule._asdict()}
                for (scope, name), rule in state.rules.items()
            ],
        }

    async def _record(self, job_id: str) -> tuple[Any, ...] | None:
        """Return the fields of the `RecallJob` for a job, () if it is in memory, or else None."""
        store, as_of = self._replica.store, self._replica.store.history.last
        if as_of and job_id not in store.jobs:
            await self._copy_early(job_id)
            for record in (await self._own_job(job_id)).records:
                return record.number, max(as_of, record.number), record.data
        return () if job_id in store.jobs else None

    async def _own_job(self, job_id: str) -> Copy:
        record = await self._perform(partial(reads.newest_record, job_id=job_id, lt=self._replica.store.lt))
        return Copy([record], ((record.number, record.number + 1),)) if record else Copy((), ())

    async def _copy_early(self, job_id: str) -> None:
        """While gaps are being filled, copy the job that a caller asks for ahead of the others."""
        if self._source is not None and job_id not in self._replica.store.jobs:
            with suppress(QuorkerError), trio.move_on_after(1):
                await self._copy(self._source, OWN_QUERY, {"job_id": job_id})

    # ------------------------------------------------------------------ in the background

    async def run(self) -> None:
        """Write new records and enforce the retention, until cancelled."""
        done: object = None
        try:
            while True:
                store = self._replica.store
                now = store.history.last and (store.applied_index, self.archive.covered)
                del store  # a snapshot may replace it
                if not now or now == done or not await self._trim():
                    done = now
                    await trio.sleep(WRITE_SECONDS)
        finally:
            if self._has_looked or self._replica.store.history.last:
                with trio.CancelScope(shield=True), suppress(NotApplied):
                    await self._perform(self._close)

    def _close(self, archive: Archive) -> None:
        self._is_closed = True
        archive.database.close()

    async def _trim(self) -> bool:
        """Enforce the limits, and return whether there may be more to remove. The history takes at
        most half of the space that would be free without it."""
        store, free = self._replica.store, self._free_bytes()
        lt, max_bytes, rules = store.lt, store.history.max_bytes, store.history.rules.copy()

        def trim(archive: Archive) -> bool:
            used = sum(group.size for group in archive.database.groups())
            return archive.trim(lt, min(max_bytes, (used + free) // 2), rules)

        self.archive.has_space = self._replica.has_space
        try:
            return await self._perform(trim)
        except NotApplied:
            return False

    async def repair(self) -> None:
        """Fill gaps from the other members, until cancelled."""
        while True:
            await trio.sleep(WRITE_SECONDS)
            addresses = [*self._peers().values()] if self._has_looked and self.gaps else []
            for address in addresses:
                await self._fill_from(address)
            if addresses and self.gaps:
                await trio.sleep(REPAIR_SECONDS)

    async def _fill_from(self, address: str) -> None:
        if not self.gaps:
            return
        try:
            async with self._connect(address) as self._source:
                while await self._copy(self._source, COPY_QUERY, {"ranges": self.gaps[:GAPS_MAX]}):
                    self.archive.trouble = ""
        except QuorkerError as error:
            self.archive.trouble = f"copying from {address} failed: {error}"
        finally:
            self._source = None

    def _connect(self, address: str) -> AbstractAsyncContextManager[Client]:
        config = self._config
        return open_client(
            [address], secret=config.secret, tls=config.tls, cluster=config.cluster,
            name=f"history-{config.node_id}", default_timeout=REPAIR_SECONDS, observer=True,
        )  # fmt: skip

    async def check_removal(self, node: int) -> None:
        """Raise `Rejected` if that member runs and has records that no other running one has."""
        last, peers = self._replica.store.history.last, self._peers()
        if not last or not peers:
            return
        gaps = {self._config.node_id: self.gaps}
        for peer, address in peers.items():
            with suppress(QuorkerError):
                async with self._connect(address) as client:
                    status = (await client.query(STATUS_QUERY, {})).value
                gaps[peer] = union([*map(tuple, status["gaps"]), (status["last"] + 1, last + 1)])
        everything = ((1, last + 1),)
        only_there = without(everything, gaps.pop(node, everything))
        for lacking in gaps.values():
            only_there = without(only_there, without(everything, lacking))
        if only_there:
            raise Rejected(
                "history_not_copied",
                f"member {node} has finished jobs that no other running member has copied yet: wait until "
                "`quorker status` shows no history_gap, or lose them with --force",
            )

    async def _copy(self, source: Client, name: str, args: dict[str, Any]) -> bool:
        """Store another member's answer, and return whether it had anything."""
        copy = Copy.from_wire((await source.query(name, args)).value)
        await self._perform(partial(Archive.store, copy=copy))
        return bool(copy.covered)


def _ranges_in(args: Any) -> Ranges:
    try:
        return union((start, stop) for start, stop in _RANGES(args["ranges"]))
    except (bounds.BadCommand, LookupError, TypeError):
        raise InvalidInput(f"ranges: must be at most {GAPS_MAX} pairs of record numbers") from None
