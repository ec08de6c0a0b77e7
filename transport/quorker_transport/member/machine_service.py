"""Does a member's periodic work for a user's state machine: versions and comparisons.

Each member writes two fields of the hash `MACHINE_KEY`: the versions of the code that it has, and a
digest of its state at the last `CompareStates`. The leader switches to a version once all members
have it (decision 71). States that differ are a finding, and stop no member (decision 72).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterator
from contextlib import suppress
from hashlib import blake2b
from typing import Final

import trio

from quorker_core import packing
from quorker_core.errors import OperationError
from quorker_core.jobs.capacity import LEVEL_KEY
from quorker_core.jobs.commands.catalogue import Command, SetRangeInHash
from quorker_core.member.findings import MEMBERS_DISAGREE, SNAPSHOT_FAILING, Finding
from quorker_core.member.machine_store import MachineStore
from quorker_core.member.replica import Replica, submit_own
from quorker_core.member.state_machine import (
    MACHINE_KEY,
    MACHINE_LEVEL,
    USUAL_CAUSES,
    CompareStates,
    SwitchCode,
)
from quorker_core.member.upgrade import HOLD
from quorker_core.packing import Decoded
from quorker_core.raft.messages import NodeId
from quorker_transport.threads import in_thread

ROUND_SECONDS: Final = 0.5
SWITCH_RETRY_SECONDS: Final = 10.0
# The pause between two comparisons grows with the state, so that they take a small share of the
# time: about 17 minutes for 10 MB.
COMPARE_SECONDS_MIN: Final = 1.0
COMPARED_BYTES_PER_SECOND: Final = 10_000


class MachineService:
    """Reports this member's versions and state, and reads the reports of the other members."""

    def __init__(
        self, replica: Replica, submit: Callable[[Command], Awaitable[object]], wake: Callable[[], None]
    ) -> None:
        self._replica = replica
        self._submit = submit
        self._wake = wake
        self._reports: dict[str, str] = {}
        self._difference = ""
        self._compared_index = 0
        self._compare_at = self._switch_at = 0.0

    @property
    def _store(self) -> MachineStore:
        assert isinstance(self._replica.store, MachineStore)
        return self._replica.store

    async def run(self, connected: Callable[[], Collection[NodeId]]) -> None:
        self._reports["versions"] = " ".join(map(str, sorted(self._store.hosted.classes)))
        while True:
            store = self._store
            store.compares_after = min(store.compares_after, self._replica.raft.last_index)
            if store.level >= MACHINE_LEVEL:
                await self._hash_state()
                await self._report()
                self._compare_reports()
                self._drop_log_of_old_code()
                if self._replica.is_leader and self._replica.has_applied_own_term:
                    self._propose_switch()
                    self._propose_comparison(connected())
            await trio.sleep(ROUND_SECONDS)

    @property
    def code_version(self) -> int:
        """Return the version that the log has named, once a restart needs no older one; or 0."""
        store = self._replica.store
        if isinstance(store, MachineStore) and self._replica.raft.snapshot.index >= store.snapshot_index:
            return store.hosted.version
        return 0

    def findings(self) -> Iterator[Finding]:
        store, node = self._replica.store, self._replica.node_id
        if self._difference:
            remedy = 'see "Members that differ" in docs/state-machines.md'
            yield MEMBERS_DISAGREE.found(f"{self._difference}. {USUAL_CAUSES}", remedy=remedy)
        if isinstance(store, MachineStore) and store.hosted.save_error:
            summary = f"member {node} cannot save a snapshot, so its log keeps growing"
            yield SNAPSHOT_FAILING.found(f"{summary} ({store.hosted.save_error})", node)

    # ------------------------------------------------------------------ reports

    async def _report(self) -> None:
        node = self._replica.node_id
        for name, text in self._reports.items():
            if self._report_of(node, name) != text:
                with suppress(OperationError):  # The next round repeats it.
                    await self._submit(SetRangeInHash(MACHINE_KEY, ((f"{name} {node}", text),)))

    def _report_of(self, node: NodeId, name: str) -> str:
        return self._store.collections.hashes.field(MACHINE_KEY, f"{name} {node}") or ""

    def _all_reports(self, name: str) -> dict[NodeId, list[str]]:
        members = self._replica.raft.configuration.members()
        return {node: self._report_of(node, name).split() for node in sorted(members)}

    def _propose(self, command: Command) -> None:
        submit_own(self._replica, command)
        self._wake()

    # ------------------------------------------------------------------ versions

    def _propose_switch(self) -> None:
        """Propose the newest version that all members have, unless an operator holds upgrades."""
        store, reports = self._store, self._all_reports("versions").values()
        common = [each for each in store.hosted.classes if all(str(each) in words for words in reports)]
        is_due = max(common, default=0) > store.hosted.version and trio.current_time() >= self._switch_at
        if is_due and not store.collections.hashes.field(LEVEL_KEY, HOLD):
            self._switch_at = trio.current_time() + SWITCH_RETRY_SECONDS
            self._propose(SwitchCode(max(common)))

    def _drop_log_of_old_code(self) -> None:
        """Put a snapshot behind a switch, so that no member needs the old class again."""
        replica, index = self._replica, self._store.snapshot_index
        if replica.raft.snapshot.index >= index:
            replica.raft.trim(index + 1)
        elif not self._store.hosted.save_error:
            replica.request_snapshot()
            self._wake()

    # ------------------------------------------------------------------ comparisons

    def _propose_comparison(self, connected: Collection[NodeId]) -> None:
        """Propose a comparison if the machine has changed, or a member has missed the last one."""
        reports, index = self._all_reports("state"), self._compared_index
        has_missed = any(words[:1] != [str(index)] for node, words in reports.items() if node in connected)
        if (has_missed or self._store.changed_index >= index) and trio.current_time() >= self._compare_at:
            self._compare_at = trio.current_time() + COMPARE_SECONDS_MIN
            self._propose(CompareStates())

    async def _hash_state(self) -> None:
        compared, self._store.compared = self._store.compared, None
        if compared is not None:
            self._compared_index, saved = compared
            digest = await in_thread(state_digest, saved) if saved else "unsaved"
            self._reports["state"] = f"{self._compared_index} {digest}"
            pause = COMPARE_SECONDS_MIN + len(saved) / COMPARED_BYTES_PER_SECOND
            self._compare_at = trio.current_time() + pause

    def _compare_reports(self) -> None:
        """Note a difference, and keep it until all members have reported the same state."""
        reports, index = self._all_reports("state"), str(self._compared_index)
        digests = {node: words[-1] for node, words in reports.items() if words[:1] == [index]}
        if len({*digests.values()}) > 1:
            listed = ", ".join(f"member {node} has {digest}" for node, digest in digests.items())
            self._difference = f"the states of {self._store.hosted.name} differ at index {index}: {listed}"
        elif len(digests) == len(reports):
            self._difference = ""


def state_digest(saved: bytes) -> str:
    """Return a digest of a packed state that does not depend on the order of dict keys."""

    def in_order(pairs: list[tuple[Decoded, Decoded]]) -> dict[Decoded, Decoded]:
        return dict(sorted(pairs, key=lambda pair: repr(pair[0])))

    state = packing.unpackb(saved, strict_map_key=False, object_pairs_hook=in_order)
    return blake2b(packing.packb(state), digest_size=8).hexdigest()
