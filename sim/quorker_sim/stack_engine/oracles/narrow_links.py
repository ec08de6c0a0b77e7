"""Checks that a narrow link makes work slow, and not endless [A4], in true time.

The premise is that the links carry at least 200 kbit/s, that the leader's links to the other
members are not narrow, and that nothing else has happened except resets of connections. Then:

* A granted job starts once the link has had time for it and for the jobs granted before it.
* A worker keeps its session and its local deadline, so its jobs do not move [T2].
* A follower has an entry once the link has had time for the entries that it lacked.
* Nobody closes a connection on which bytes are still on their way.

The times follow from the sizes in the committed log, and not from the product's windows.
"""

from collections.abc import Iterator, Mapping
from typing import Final

from quorker_core.jobs.records.lifecycle import DELETED
from quorker_core.jobs.records.sessions import BUSY_KINDS
from quorker_core.timing import TIMINGS
from quorker_sim.cases.faults import FaultKind
from quorker_sim.cluster.cases.promised_times import NARROW_EXTRA_SECONDS, NARROW_FACTOR, NARROWEST
from quorker_sim.stack_engine.plain_commands import StackClient
from quorker_sim.stack_engine.process import Process
from quorker_sim.stack_engine.stack import Stack
from quorker_sim.stack_engine.tcp import Endpoint, Socket
from quorker_sim.stack_engine.violation_words import Phrase
from quorker_sim.stack_engine.worker import TaskRunner
from quorker_sim.world.process_ids import ProcessId, member_id
from quorker_sim.world.units import MS
from quorker_sim.world.violation import Violation
from quorker_transport.member.node import Node

ORACLE: Final = "a narrow link only delays [A4]"
K = FaultKind
HARMLESS: Final = {K.THROTTLE, K.CLIENT_THROTTLE, K.LINE_RESET, K.CONNECTION_RESET, K.SNAPSHOT, K.TRANSFER}
FAST_NS: Final = 5 * MS  # for the median packet or sync
JOB_BYTES: Final = 200  # of a grant, without its arguments
LOOK_SECONDS: Final = 0.2  # the least time between two looks
SETTLE_SECONDS: Final = 2  # A change of leader lies so far back. By then, clients have followed it.


class NarrowLinks:
    """Follows what crosses the narrow links of a run with plain commands."""

    def __init__(self, stack: Stack, clients: Mapping[int, StackClient]) -> None:
        self._stack = stack
        self._world = stack.world
        self._clients = clients
        self._looked_at = 0.0
        self._leader: tuple[int, int] | None = None  # its id and term
        self._leads_since = 0.0
        self._changed_at = 0.0  # when a link last changed or was reset
        self._due: dict[Phrase, float] = {}
        self._awaited: dict[str, int] = {}  # the index that each follower must reach next
        self._sessions: dict[TaskRunner, int] = {}  # of the workers that have a lease to lose
        self._carrying: list[Socket] = []

    def check(self, _: float) -> None:
        """Look at the run before its clock jumps."""
        now = self._world.seconds()
        if now < self._looked_at + LOOK_SECONDS or self._world.violation:
            return
        self._looked_at = now
        leader = self._stack.leader
        if leader is None or not self._has_premise(leader, now):
            self._forget()
            self._sessions = {}
            return
        changed_at = now - min(map(self._stack.conditions.steady_seconds, self._stack.processes))
        if changed_at > self._changed_at + LOOK_SECONDS / 2:
            self._changed_at = changed_at
            self._forget()
        self._check_connections(leader)
        self._check_leases()
        waits = [*self._waits_for_jobs(), *self._waits_for_entries(leader)]
        self._due = {
            what: self._due.get(what, now + NARROW_FACTOR * seconds + NARROW_EXTRA_SECONDS)
            for what, seconds in waits
        }
        for what, due in self._due.items():
            if now > due:
                self._fail(what, "its narrow link has had enough time to carry it")

    def _forget(self) -> None:
        self._due = {}
        self._awaited = {}
        self._carrying = []

    def _fail(self, what: Phrase, premise: str, oracle: str = ORACLE) -> None:
        self._world.fail(Violation(oracle, f"{what}, although {premise}", **what.about))

    # ------------------------------------------------------------------ the premise

    def _has_premise(self, leader: Node, now: float) -> bool:
        if self._leader != (newest := (leader.node_id, leader.replica.raft.term)):
            self._leader = newest
            self._leads_since = now
        world = self._world
        narrow = {link: per_byte for link, (_, per_byte) in world.delays.items() if per_byte}
        if not narrow or max(narrow.values()) > 1 / NARROWEST or now < self._leads_since + SETTLE_SECONDS:
            return False
        name = member_id(leader.node_id)
        fast_members = [each for each in self._stack.members if (name, each) not in narrow]
        conditions = self._stack.conditions
        strikes = {kind for each in self._stack.processes for kind in conditions.strikes(each)}
        return self._has_usual_settings() and strikes <= HARMLESS and conditions.is_majority(fast_members)

    def _has_usual_settings(self) -> bool:
        case = self._world.case
        jobs = case.subject.jobs
        is_fast = max(case.network.median_ns, case.disk.median_ns) <= FAST_NS
        has_lease = jobs.timing == "default" and jobs.ttl_ms >= TIMINGS["default"].session_ttl_ms
        is_undisturbed = not case.subject.spares and not case.subject.machine.snapshot_failure_ppm
        return is_fast and has_lease and is_undisturbed

    def _seconds_per_byte(self, sender: ProcessId, receiver: ProcessId) -> float:
        return self._world.delays.get((sender, receiver), (0, 0))[1]

    def _narrow_workers(self) -> Iterator[tuple[TaskRunner, float]]:
        """Yield each worker with the seconds that a byte needs to reach it. A worker whose member
        lags has no bound."""
        members = self._stack.members
        if any(self._seconds_per_byte(one, other) for one in members for other in members):
            return
        for client in self._clients.values():
            per_byte = self._seconds_per_byte(members[0], client.holder.process.name)
            if per_byte and client.is_running and client.takes_jobs:
                yield client.holder, per_byte

    # ------------------------------------------------------------------ the checks

    def _check_connections(self, leader: Node) -> None:
        """Check the leader's connections. A client may leave another member for the leader."""
        for socket in self._carrying:
            ends = (socket.other.process, socket.process)
            if (socket.is_closed or socket.other.is_closed) and all(map(_is_running, ends)):
                sender, receiver = (each.name for each in ends)
                closed = Phrase(
                    f"the connection from {sender} to {receiver} is closed", who=(sender, receiver)
                )
                self._fail(closed, "its narrow link was still carrying bytes")
        near = self._stack.processes[member_id(leader.node_id)].sockets
        self._carrying = [
            end
            for each in near
            if not each.other.is_closed
            for end in (each, each.other)
            if end.backlog_bytes
        ]

    def _check_leases(self) -> None:
        store = self._stack.log.store
        before = self._sessions
        self._sessions = {}
        for holder, _ in self._narrow_workers():
            is_held = holder.session_id in store.sessions and holder.lease_seconds > 0
            if holder in before and not (is_held and holder.session_id == before[holder]):
                lost = Phrase(f"{holder.lane} loses its lease", session=before[holder])
                self._fail(lost, "its narrow link has room for renewals", "leases last [T2]")
            if is_held:
                self._sessions[holder] = holder.session_id

    def _waits_for_jobs(self) -> Iterator[tuple[Phrase, float]]:
        """Yield each granted job that has not started, with the seconds that its link needs. A job
        that was cancelled on its way has used the link too."""
        store = self._stack.log.store
        cancelled_bytes = sum(
            len(job.spec.args) for job in store.jobs.values() if job.deliveries and job.state == DELETED
        )
        for holder, per_byte in self._narrow_workers():
            size = cancelled_bytes
            for token, lease in sorted(store.leases.items()):
                if (
                    lease.session == holder.session_id
                    and lease.kind in BUSY_KINDS
                    and token not in holder.begun
                ):
                    size += JOB_BYTES + len(store.jobs[lease.job_id].spec.args)
                    what = f"{holder.lane} has not started {lease.job_id} with token {token}"
                    yield Phrase(what, job=lease.job_id, token=token), size * per_byte

    def _waits_for_entries(self, leader: Node) -> Iterator[tuple[Phrase, float]]:
        """Yield an entry that each follower lacks, with the seconds that its link needs. A snapshot
        may be as large as the whole log, which therefore is the measure."""
        log = self._stack.log
        for name, node in self._stack.nodes.items():
            per_byte = self._seconds_per_byte(member_id(leader.node_id), name)
            reached = node.replica.raft.last_index
            if not per_byte or reached >= log.commit_index:
                continue
            if reached >= self._awaited.get(name, 0):
                self._awaited[name] = log.commit_index
            size = sum(len(entry.data) for entry in log.entries)
            yield Phrase(f"{name} has not received entry {self._awaited[name]}", who=name), size * per_byte


def _is_running(end: Endpoint) -> bool:
    return isinstance(end, Process) and end.is_running
