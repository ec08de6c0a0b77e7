"""Checks that a member with a job store keeps nobody waiting.

* Each group of commands is forwarded, refused or appended at once. A leader may queue it only while
  it has as many entries in flight as it may have, or until it has raised an old level.
* No entry holds up the members with more commands and new jobs than `ENTRY_WORK_MAX`.
* Clients are told at once of refusals, of a new route, and of replies that they have missed.
* A caller's wait ends with the entry that it waits for.
* A leader wakes up for its maintenance, and saves a snapshot if a follower needs one.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, Unpack

from quorker_core.jobs.commands.batch import decode_entry, decode_group
from quorker_core.jobs.commands.catalogue import EnqueueJobs
from quorker_core.jobs.records.lifecycle import ENDED
from quorker_core.member import entry_work
from quorker_core.member.deliveries import Replies, RouteChanged, SendToClient
from quorker_core.member.effects import Forward, Refused
from quorker_core.member.log_time import batch_in
from quorker_core.member.member import Member, MemberEffect, RefuseForwarded
from quorker_core.member.reads import Wait
from quorker_core.member.replica import Replica
from quorker_core.member.upgrade import Upgrade
from quorker_core.raft.effects import LeaderChanged, Persist
from quorker_core.raft.messages import NOBODY, NORMAL, NodeId
from quorker_core.raft.roles import Leader
from quorker_core.wire.records import session_of
from quorker_core.wire.requests import ProposeRefused
from quorker_sim.core_engine.network.connection import SimConnection
from quorker_sim.world.violation import About, Violation

ANSWERS: Final = "members answer at once"
NOTABLE: Final = frozenset({Persist, Forward, Refused, LeaderChanged})
CHECK_EVERY_MS: Final = 10  # the interval of the expensive checks


def _last_command(group: bytes) -> tuple[int, int]:
    session_id, _, commands = decode_group(group)
    return session_id, commands[-1][0]


class WatchedMember(Member[SimConnection]):
    """Behaves as a `Member`, but raises a violation if the member leaves a request or due work
    waiting. The driver must call `check_at_rest` when it has performed all effects."""

    def __init__(self, replica: Replica, upgrade: Upgrade | None = None) -> None:
        super().__init__(replica, upgrade)
        self.snapshot_failed_ms: int | None = None
        # These groups of commands from clients have not been forwarded, refused or appended yet. A
        # leader may append a group in parts, so each is known by its last command.
        self._held: dict[tuple[int, int], SimConnection] = {}
        self._owed: list[tuple[SimConnection, type]] = []  # messages that the next drain must send
        self._checked_ms = 0

    def _broken(self, what: str, **about: Unpack[About]) -> Violation:
        return Violation(
            ANSWERS, f"n{self.replica.node_id} {what}", **(about or About(who=f"n{self.replica.node_id}"))
        )

    # ------------------------------------------------------------------ inputs

    def submit(self, client: SimConnection, group: bytes) -> None:
        self._held[_last_command(group)] = client
        super().submit(client, group)

    def attach(
        self,
        client: SimConnection,
        session_id: int,
        jobs: Mapping[int, str] | None = None,
    ) -> None:
        session = self.replica.store.sessions.get(session_id)
        if session is not None and session.replies:
            self._owed.append((client, Replies))
        super().attach(client, session_id, jobs)

    def peer_unreachable(self, peer: NodeId) -> None:
        if peer == self.replica.raft.leader:
            self._owed += [(client, RouteChanged) for client in self.clients]
        super().peer_unreachable(peer)

    # ------------------------------------------------------------------ effects

    def drain(self) -> Sequence[MemberEffect[SimConnection]]:
        effects = super().drain()
        for effect in effects:
            if type(effect) in NOTABLE:
                self._note(effect, effects)
        if self._owed:
            self._check_told(effects)
        return effects

    def _note(self, effect: object, effects: Sequence[object]) -> None:
        if type(effect) is Persist:
            for batch in filter(None, map(batch_in, effect.entries)):
                self._note_appended(decode_entry(batch).groups)
            if self.replica.is_leader and self._free_rounds() < 0:
                raise self._broken("has too many entries in flight")
        elif type(effect) is Forward:
            self._held.pop(_last_command(effect.group), None)
        elif type(effect) is Refused:
            self._note_refusal(effect, effects)
        elif type(effect) is LeaderChanged and effect.leader != NOBODY:
            self._owed += [(client, RouteChanged) for client in self.clients]

    def _note_appended(self, groups: list[bytes]) -> None:
        if self._held:
            for group in groups:
                self._held.pop(_last_command(group), None)
        # A short group is not split, and the leader adds its own commands beyond the limit.
        of_clients = [group for group in groups if session_of(group)] if self.replica.is_leader else []
        if sum(map(len, of_clients)) > entry_work.FEW_COMMANDS_BYTES:
            wires = [wire for group in of_clients for _, wire in decode_group(group).commands]
            new_jobs = sum(len(wire[1]) for wire in wires if wire[0] == EnqueueJobs.OP)
            if len(wires) > 1 and len(wires) + new_jobs > entry_work.ENTRY_WORK_MAX:
                raise self._broken(f"appends {len(wires)} commands with {new_jobs} new jobs as one entry")

    def _note_refusal(self, refused: Refused, effects: Sequence[object]) -> None:
        if refused.origin != self.replica.node_id:
            if not any(type(each) is RefuseForwarded and each.to == refused.origin for each in effects):
                raise self._broken(f"does not tell n{refused.origin} of a refusal")
        elif (client := self._held.pop(_last_command(refused.group), None)) and session_of(refused.group):
            self._owed.append((client, ProposeRefused))

    def _check_told(self, effects: Sequence[MemberEffect[SimConnection]]) -> None:
        told = [(each.client, type(each.message)) for each in effects if isinstance(each, SendToClient)]
        for client, kind in self._owed:
            if client.up and (client, kind) not in told:
                raise self._broken(f"does not send the notice `{kind.__name__}` to c{client.client.id}")
        self._owed.clear()

    def _free_rounds(self) -> int:
        raft = self.replica.raft
        free = self.replica.config.rounds_in_flight_max
        for entry in raft.log.entries(raft.applied_index + 1, raft.log.last_index + 1):
            free -= entry.term == raft.term and entry.kind is NORMAL and bool(entry.data)
        return free

    # ------------------------------------------------------------------ at rest

    def check_at_rest(self, waits: Iterable[Wait], deadline_ms: int) -> None:
        """Check that the member has nothing to do before `deadline_ms`, when it will next wake
        up."""
        replica = self.replica
        if replica.raft.is_silent:
            return
        if replica.is_leader and replica.is_at_old_level:
            self._check_raise()
            return
        if self._held and not (replica.is_leader and self._free_rounds() == 0):
            raise self._broken(f"neither forwards, refuses nor appends {len(self._held)} groups of commands")
        if replica.now_ms - self._checked_ms < CHECK_EVERY_MS:
            return
        self._checked_ms = replica.now_ms
        sleep_ms = deadline_ms - replica.now_ms
        for wait in waits:
            self._check_wait(wait)
        if replica.is_leader:
            self._check_maintenance(sleep_ms)
            self._check_snapshot()

    def _check_raise(self) -> None:
        """Check that a leader at an old level waits for an entry, unless it cannot append any."""
        raft = self.replica.raft
        leader = raft.acting_as
        can_append = (
            isinstance(leader, Leader) and leader.transfer_to == NOBODY and raft.node_id in raft.progress
        )
        if can_append and self.replica.store_index == raft.last_index:
            raise self._broken(f"does not raise the format level {self.replica.store.level}")

    def _check_wait(self, wait: Wait) -> None:
        if wait.job_id and self.replica.store.jobs.state_of(wait.job_id) in ENDED:
            raise self._broken(
                f"keeps a caller waiting for job {wait.job_id}, which has ended", job=wait.job_id
            )
        if not (wait.job_id or wait.is_linearizable) and wait.index <= self.replica.store_index:
            raise self._broken(
                f"keeps a caller waiting for entry {wait.index}, which is applied", entry=wait.index
            )

    def _check_maintenance(self, sleep_ms: int) -> None:
        replica = self.replica
        if (
            replica.store_index == replica.raft.last_index
            and sleep_ms > replica.config.maintenance_interval_ms
        ):
            deadlines = replica.store.next_due(has_space=replica.has_space)
            clocks = replica.clock.lt(replica.now_ms), replica.wall_ms
            if any(
                due is not None and due < clock + sleep_ms
                for due, clock in zip(deadlines, clocks, strict=True)
            ):
                raise self._broken(f"sleeps for {sleep_ms} ms, although maintenance is due earlier")

    def _check_snapshot(self) -> None:
        replica = self.replica
        failed_ms = self.snapshot_failed_ms
        has_failed = failed_ms is not None and replica.now_ms < failed_ms + replica.config.full_disk_retry_ms
        if replica.raft.wants_snapshot and not (replica.saving or has_failed):
            raise self._broken("saves no snapshot for a follower that needs one")
