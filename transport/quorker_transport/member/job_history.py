"""Runs a member's history: writes and reads it in a thread, and fills its gaps from other members.

A member copies from another one as an ordinary client that only reads. Until the first job has
left memory, this module uses no file, thread or connection.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar

import trio

from quorker_core.errors import InvalidInput, NotApplied, QuorkerError, Rejected
from quorker_core.history import reads
from quorker_core.history.archive import Archive, Copy, Found
from quorker_core.history.database import HistoryUnavailable
from quorker_core.history.queries import AT_MEMBER_QUERY, COPY_QUERY, FIND_QUERY, GAPS_MAX, STATUS_QUERY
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
_JOB_IDS: Final = bounds.many("job_ids", bounds.MEMBER, 0, bounds.VALUES_PER_COMMAND_MAX)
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
        """Call `work` in a thread, on the history as it is at this moment: calls take turns in
        their order. Raises `NotApplied` if the history fails or stalls."""
        as_of = self._replica.store.history.last
        try:
            with trio.fail_after(STALL_SECONDS):
                async with self._turn:
                    return await in_thread(self._perform_alone, work, as_of, may_abandon=True)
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

    def _perform_alone(self, work: Callable[[Archive], T], as_of: int) -> T:
        if not self._in_use.acquire(timeout=STALL_SECONDS):
            raise HistoryUnavailable
        try:
            if self._is_closed:
                raise HistoryUnavailable("the member has stopped")
            return self.archive.perform(work, as_of)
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
            wanted = union((start, stop) for start, stop in _argument(args, "ranges", _RANGES))
            return await self._perform(partial(Archive.copy, wanted=wanted))
        if name == AT_MEMBER_QUERY:
            return await self._ask_member(args)
        if name == FIND_QUERY:
            return await self._find_here(_argument(args, "job_ids", _JOB_IDS))
        read = reads.plan(self._replica.store, name, args)
        if read and self.gaps and (job_ids := [args["job_id"]] if "job_id" in args else args.get("job_ids")):
            await self._copy_early(job_ids)
            read = reads.plan(self._replica.store, name, args)
        if read is None:
            return from_memory()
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
            "members": sorted(self._replica.raft.configuration.members()),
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

    async def _ask_member(self, given: Any) -> Any:
        """Pass a query on to another member, whose disk may have room for older jobs."""
        member, name = _argument(given, "member", bounds.TOKEN), _argument(given, "name", bounds.NAME)
        catalogue.check(name, args := given.get("args", {}))
        if (address := self._peers().get(member)) is None:
            raise NotApplied(
                f"member {self._config.node_id} cannot reach member {member}: see `quorker status`"
            )
        async with self._connect(address) as client:
            return (await client.query(name, args, consistency="linearizable")).value

    async def _copy_early(self, job_ids: Sequence[str]) -> None:
        """Copy the jobs that a caller asks for from the other members, if they are in a gap. Raises
        `NotApplied` if a member that may have one of them does not answer."""
        wanted = [job_id for job_id in job_ids if job_id not in self._replica.store.jobs]
        wanted, failure = await self._collect(wanted, self._find_here), ""
        for address in self._peers().values():
            if not wanted or not self.gaps:
                return
            try:
                async with self._connect(address) as client:
                    wanted = await self._collect(wanted, partial(_find_at, client))
            except QuorkerError as error:
                failure = f"copying it from {address} failed: {error}"
        if wanted and failure:
            raise NotApplied(f"member {self._config.node_id} may lack job {wanted[0]}, and {failure}")

    async def _collect(self, job_ids: list[str], find: Callable[[list[str]], Awaitable[Found]]) -> list[str]:
        """Store the records that `find` has of these jobs, and return the jobs that have none."""
        while job_ids:
            found = await find(job_ids)
            await self._perform(partial(Archive.store, copy=found.as_copy()))
            job_ids = sorted({*job_ids} - {record.job_id for record in found.records})
            if found.is_complete:
                break
        return job_ids

    async def _find_here(self, job_ids: Sequence[str]) -> Found:
        return await self._perform(partial(Archive.find, job_ids=job_ids))

    async def find(self, job_ids: Sequence[str]) -> list[Found]:
        """Return this member's records of these jobs, and those of the others if it has gaps."""
        results = [await self._find_here(job_ids)]
        for address in self._peers().values() if self.gaps else ():
            async with self._connect(address) as client:
                results.append(await _find_at(client, job_ids))
        return results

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
            async with self._connect(address) as source:
                while await self._copy_part(source):
                    self.archive.trouble = ""
        except Exception as error:  # noqa: BLE001  # no failure of the history may stop the member
            self.archive.trouble = f"copying from {address} failed: {error}"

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

    async def _copy_part(self, source: Client) -> bool:
        """Copy a part of the gaps from another member, and return whether it had anything."""
        copy = Copy.from_wire((await source.query(COPY_QUERY, {"ranges": self.gaps[:GAPS_MAX]})).value)
        await self._perform(partial(Archive.store, copy=copy))
        return bool(copy.covered)


async def _find_at(source: Client, job_ids: Sequence[str]) -> Found:
    return Found.from_wire((await source.query(FIND_QUERY, {"job_ids": job_ids})).value)


def _argument(args: Any, name: str, check: bounds.Check[T]) -> T:
    try:
        return check(args[name])
    except bounds.BadCommand as error:
        raise InvalidInput(error.reason) from None
    except (LookupError, TypeError):
        raise InvalidInput(f"{name}: this argument is missing") from None
