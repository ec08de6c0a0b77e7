"""Does a member's periodic work for a user's state machine: versions and comparisons.

`machine_versions.py` switches the code. For a comparison, each member reports a digest of its state
at the last `CompareStates`. States that differ are a finding, and stop no member (decision 72).
"""

from collections.abc import Callable, Collection, Iterator
from typing import Final

import trio

from quorker_core.errors import InvalidInput
from quorker_core.member.findings import MEMBERS_DISAGREE, SNAPSHOT_FAILING, STATE_LARGE, Finding
from quorker_core.member.machine_store import MachineStore
from quorker_core.member.packed_state import state_digest
from quorker_core.member.replica import Replica
from quorker_core.member.state_machine import MACHINE_LEVEL, STATE_BYTES_TESTED, USUAL_CAUSES, CompareStates
from quorker_core.raft.messages import NodeId
from quorker_transport.member.machine_reports import STATE, VERSIONS, Reports
from quorker_transport.member.machine_versions import CodeSwitch
from quorker_transport.threads import in_thread

ROUND_SECONDS: Final = 0.5
FOUNDING_ROUND_SECONDS: Final = 0.05  # The first call of a new cluster waits for several rounds.
# The pause between two comparisons grows with the state, so that they take a small share of the
# time: about 17 minutes for 10 MB.
COMPARE_SECONDS_MIN: Final = 1.0
COMPARED_BYTES_PER_SECOND: Final = 10_000
UNSAVED: Final = "unsaved"  # stands for the digest of a state that cannot be saved


class MachineService:
    """Reports this member's versions and state, and reads the reports of the other members."""

    def __init__(self, replica: Replica, wake: Callable[[], None]) -> None:
        self._replica = replica
        self._wake = wake
        self._reports = Reports(replica, wake)
        self._switch = CodeSwitch(replica, self._reports)
        self._state_report = self._difference = ""
        self._compared_index = 0
        self._compare_at = 0.0

    @property
    def _store(self) -> MachineStore:
        return self._reports.store

    def start(self, nursery: trio.Nursery, connected: Callable[[], Collection[NodeId]]) -> None:
        self._switch.start()
        nursery.start_soon(self._run, connected)

    async def _run(self, connected: Callable[[], Collection[NodeId]]) -> None:
        while True:
            store = self._store
            store.compares_after = min(store.compares_after, self._replica.raft.last_index)
            if store.level >= MACHINE_LEVEL:
                await self._report_state()
                self._compare_reports()
                self._switch.advance(connected())
                self._drop_log_of_old_code()
                if self._replica.is_leader and self._replica.has_applied_own_term:
                    self._propose_comparison(connected())
            await trio.sleep(FOUNDING_ROUND_SECONDS if self._switch.is_founding else ROUND_SECONDS)

    def findings(self) -> Iterator[Finding]:
        if not isinstance(self._replica.store, MachineStore):
            return
        hosted = self._store.hosted
        node = self._replica.node_id
        if self._difference:
            remedy = 'see "Members that differ" in docs/simulate/state-machines.md'
            yield MEMBERS_DISAGREE.found(f"{self._difference}. {USUAL_CAUSES}", remedy=remedy)
        if hosted.save_error:
            summary = f"member {node} cannot save a snapshot, so its log keeps growing"
            yield SNAPSHOT_FAILING.found(f"{summary} ({hosted.save_error})", node)
        if hosted.saved_bytes > STATE_BYTES_TESTED:
            yield STATE_LARGE.found(
                f"the state of {hosted.name} has {hosted.saved_bytes / 2**20:.1f} MiB, and above "
                f"{STATE_BYTES_TESTED >> 20} MiB saving it may cause elections"
            )
        yield from self._switch.findings()

    # ------------------------------------------------------------------ versions

    @property
    def code_version(self) -> int:
        """Return the version that the log has named, once a restart needs no other one; or 0."""
        store = self._replica.store
        if isinstance(store, MachineStore) and self._replica.raft.snapshot.index >= store.snapshot_index:
            return store.hosted.version
        return 0

    @property
    def code_versions(self) -> tuple[tuple[NodeId, str], ...]:
        is_machine = isinstance(self._replica.store, MachineStore)
        return tuple(self._reports.of_all(VERSIONS).items()) if is_machine else ()

    async def wait_for_first_code(self) -> None:
        """Delay a read while a new cluster switches to its newest class."""
        while self._switch.delays_call():  # noqa: ASYNC110  # only at the start of a cluster
            await trio.sleep(FOUNDING_ROUND_SECONDS)

    def _drop_log_of_old_code(self) -> None:
        """Put a snapshot behind a switch, so that no member needs another class again."""
        replica = self._replica
        index = self._store.snapshot_index
        if replica.raft.snapshot.index >= index:
            replica.raft.trim(index + 1)
        elif not self._store.hosted.save_error:
            replica.request_snapshot()
            self._wake()

    # ------------------------------------------------------------------ comparisons

    def _state_reports(self) -> dict[NodeId, list[str]]:
        return {node: text.split() for node, text in self._reports.of_all(STATE).items()}

    def _propose_comparison(self, connected: Collection[NodeId]) -> None:
        """Propose a comparison if the machine has changed, or a member has missed the last one."""
        reports = self._state_reports()
        index = self._compared_index
        has_missed = any(words[:1] != [str(index)] for node, words in reports.items() if node in connected)
        if (has_missed or self._store.changed_index >= index) and trio.current_time() >= self._compare_at:
            self._compare_at = trio.current_time() + COMPARE_SECONDS_MIN
            self._reports.propose(CompareStates())

    async def _report_state(self) -> None:
        compared, self._store.compared = self._store.compared, None
        if compared is not None:
            self._compared_index, saved = compared
            self._state_report = f"{self._compared_index} {await self._digest_of(saved)}"
            pause = COMPARE_SECONDS_MIN + len(saved) / COMPARED_BYTES_PER_SECOND
            self._compare_at = trio.current_time() + pause
        if self._state_report:
            self._reports.write(self._replica.node_id, STATE, self._state_report)

    async def _digest_of(self, saved: bytes) -> str:
        if not saved:
            return UNSAVED
        hosted = self._store.hosted
        try:
            digest = await in_thread(state_digest, saved)
        except InvalidInput as error:
            hosted.on_checked(error)
            return UNSAVED
        hosted.on_checked(None)
        return digest

    def _compare_reports(self) -> None:
        """Note a difference, and keep it until all members have reported the same state."""
        reports = self._state_reports()
        index = str(self._compared_index)
        digests = {node: words[-1] for node, words in reports.items() if words[:1] == [index]}
        if len({*digests.values()}) > 1:
            listed = ", ".join(f"member {node} has {digest}" for node, digest in digests.items())
            self._difference = f"the states of {self._store.hosted.name} differ at index {index}: {listed}"
        elif len(digests) == len(reports):
            self._difference = ""
