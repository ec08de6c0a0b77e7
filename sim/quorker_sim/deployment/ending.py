"""Decides when the run of a deployment ends, once the last line of its file has happened.

Some things end by themselves: a job that runs, a call with a timeout, a shutdown, and under a
leader that commits also a lease and a delay. While there is one, the run goes on. If nothing else
is left either, the work has ended. Otherwise `Conditions` must show why each part of it is left. If
that makes progress impossible, the run ends soon. If a slow link or disk only hinders the processes
that this part needs, the run ends after a long wait. Without such a cause, that wait breaks
liveness.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import Final, NamedTuple

from quorker.admin.declared_schedules import LOCK_PREFIX
from quorker_core.jobs.queries.blockers import job_blockers
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import AWAITING, ENQUEUED, SCHEDULED
from quorker_sim.cases.faults import FaultKind
from quorker_sim.client_requests.scripts import OFFERED, resource_of
from quorker_sim.cluster.cases.deployments.faults import ENDLESS_WAIT_MS
from quorker_sim.cluster.cases.operations import FetchOp, LockOp
from quorker_sim.cluster.cases.subjects import LONGEST_WORK_NS
from quorker_sim.deployment.jobs import ScenarioWorkload
from quorker_sim.deployment.jobs_ahead import with_jobs_ahead
from quorker_sim.stack_engine.operator import Operator
from quorker_sim.stack_engine.plain_commands import StackClient
from quorker_sim.stack_engine.process import Process
from quorker_sim.stack_engine.stack import Stack
from quorker_sim.world.phrases import format_duration, listed
from quorker_sim.world.process_ids import ProcessId, client_id, member_id
from quorker_sim.world.text import Tag, fill, lane, tagged, values_in
from quorker_sim.world.units import MS, SECOND
from quorker_sim.world.violation import Violation

K = FaultKind
NO_MAJORITY: Final = "no majority of the members is up and connected"
NO_TAKER: Final = "no worker that has its task and its queue is up and connected"
UNFIT: Final = (
    "no worker that is up and connected can take its arguments, so its attempt would fail after about an hour"
)
HELD_FOR_GOOD: Final = {
    "ordered": "waits for {subject}, which has its ordered key and is {state}",
    "parent": "waits for {subject}, which is its parent and is {state}",
    "batch": "waits for a batch that is {state}",
    "limit_paused": "waits, because the limit {name} is paused",
}
"""Has the words for the blockers that only an operator ends, once nothing else is left to do."""
ELECTIONS_TO_STEP_DOWN: Final = 3
# A sync or a round trip hinders the work if fewer than this many fit into these times.
STEPS_PER_ELECTION: Final = 2
STEPS_PER_LEASE: Final = 6


class Left(NamedTuple):
    """Describes unfinished work, and why it is impossible now, if it is. Besides a majority, it
    needs one of the processes `doers`, if there are any."""

    what: str
    obstacle: str = ""
    doers: Sequence[ProcessId] = ()


def not_counting(stack: Stack) -> str:
    """Name the members that do not count although no fault keeps them down, or return ""."""
    conditions = stack.conditions
    unable: list[str] = []
    for name in stack.members:
        if stack.computers[name].cannot_rejoin:
            unable.append(fill("{} (lost data, and too few members to rejoin)", lane(name)))
        elif not conditions.is_up(name):
            continue
        elif not conditions.can_act(name):
            unable.append(fill("{} (stalled disk)", lane(name)))
        elif conditions.lacks_vote(name):
            unable.append(fill("{} (no vote yet)", lane(name)))
    return fill(", not counting {}", listed(unable)) if unable else ""


class Ending:
    """Follows a deployment after its last line. Call `verdict` until it returns a text."""

    def __init__(self, stack: Stack, workload: ScenarioWorkload, operator: Operator) -> None:
        self._stack = stack
        self._workload = workload
        self._operator = operator
        self._world = stack.world
        self._case = stack.world.case
        self._conditions = stack.conditions
        self._began_ns = self._changed_ns = self._progress_ns = self._world.now_ns()
        self._commit_index = stack.log.commit_index
        self._state: object = None
        self._former_states: list[object] = []
        self._synced_at = 0.0  # when the syncs end that were under way at the last change

    def verdict(self) -> str:
        """Return the words with which the story ends, or "" while the run goes on. Raises
        `Violation` if the work is stuck without a reason."""
        case = self._case
        now_ns = self._world.now_ns()
        if now_ns - self._began_ns > LONGEST_WORK_NS:
            return f"the simulation stops {format_duration(LONGEST_WORK_NS)} after the last line, before the work has ended"
        if self._is_busy():  # A list of the work that is left would cost as much as the backlog.
            self._state = None
            self._former_states.clear()
            return ""
        left = [*self._left()]
        has_majority = bool(self._conditions.majority())
        self._note((left, has_majority))
        quiet_ns = now_ns - self._changed_ns
        if not left and has_majority:
            return "" if self._is_story_behind() else self._without_work()
        if quiet_ns > ELECTIONS_TO_STEP_DOWN * case.subject.election_timeout_ms * MS and not has_majority:
            if not left:
                return fill("no work is left, but {}", self._no_majority())
            return fill("the work cannot go on, because {}: {}", self._no_majority(), left[-1].what)
        if quiet_ns > SECOND and has_majority and all(each.obstacle for each in left):
            return fill("the work cannot go on: {}, and {}", left[0].what, left[0].obstacle)
        stuck_ns = now_ns - self._progress_ns
        possible = [each for each in left if not each.obstacle]
        if stuck_ns > case.calm_ns + 2 * self._stack.knobs.ttl_ms * MS and has_majority and possible:
            return self._excuse(possible, stuck_ns)
        return ""

    def _members_ahead(self) -> list[Process]:
        members = map(self._stack.processes.__getitem__, self._conditions.majority())
        return [each for each in members if each.is_ahead]

    def _is_story_behind(self) -> bool:
        """Return whether the last change is in the store, but its slow sync has not ended yet."""
        return self._world.seconds() <= self._synced_at and bool(self._members_ahead())

    def _without_work(self) -> str:
        """Name what the story does not wait for."""
        store = self._stack.log.store
        for job in store.jobs.values():
            if job.state == SCHEDULED and job.deliveries:
                words = "the story ends before the next retry of {}; set `until` to go on"
                return fill(words, tagged(Tag.JOB, job.id))
        for job in (each for each in store.jobs.values() if each.state in (ENQUEUED, AWAITING)):
            held = [each for each in job_blockers(store, job.id) or () if each.code in HELD_FOR_GOOD]
            if held and not self._workload.is_beyond_story(job):
                row = held[0]
                subject = tagged(Tag.JOB, row.subject)
                why = fill(HELD_FOR_GOOD[row.code], subject=subject, state=row.state, name=row.detail)
                return fill("the work cannot go on: {} {}", tagged(Tag.JOB, job.id), why)
        if store.recurring:
            return "the work of the file has ended; set `until` to follow the schedules further"
        return "all work has ended"

    def _no_majority(self) -> str:
        return fill("{}{}", NO_MAJORITY, not_counting(self._stack))

    def _note(self, state: object) -> None:
        """Date a change. A return to a former state is no progress, as when leaders come and go."""
        if state != self._state:
            self._state = state
            self._changed_ns = self._world.now_ns()
            self._synced_at = max((each.perf_counter() for each in self._members_ahead()), default=0.0)
        if state not in self._former_states:
            self._former_states.append(state)
            self._progress_ns = self._world.now_ns()

    def _excuse(self, left: Sequence[Left], quiet_ns: int) -> str:
        """Name what hinders the first part of the work. Each other part needs a cause too."""
        for each in left:
            if not self._hindrance(each):
                raise self._violation(each.what, quiet_ns)
        words = "the work cannot go on with {}: after {} without progress, {}"
        return fill(words, self._hindrance(left[0]), format_duration(quiet_ns), left[0].what)

    def _hindrance(self, left: Left) -> str:
        """Return what keeps the leader or all doers of this work from a fast majority, or ""."""
        conditions = self._conditions
        election_ms = self._case.subject.election_timeout_ms
        seconds = min(election_ms / STEPS_PER_ELECTION, self._stack.knobs.ttl_ms / STEPS_PER_LEASE) / 1000
        usable = conditions.majority()
        fast = conditions.majority(seconds)
        leader = self._leader()
        if not fast:
            hindered = usable
        elif leader in usable and leader not in fast:
            hindered = [leader]
        elif left.doers and not any(conditions.is_served(name, seconds) for name in left.doers):
            hindered = [*left.doers]
        else:
            return ""
        return conditions.hindrance(hindered, seconds)

    def _violation(self, what: str, quiet_ns: int) -> Violation:
        jobs, lanes = ([*map(str, values_in(what, tag))] for tag in (Tag.JOB, Tag.LANE))
        detail = fill("a majority is up and connected, but for {}, {}", format_duration(quiet_ns), what)
        return Violation("liveness", detail, job=jobs, who=lanes if jobs or lanes else self._stack.members)

    # ------------------------------------------------------------------ the work

    def _is_busy(self) -> bool:
        """Return whether something is under way that ends by itself."""
        store = self._stack.log.store
        for _, client in self._awake_clients():
            if self._are_awaited(each.job_id for each in client.in_hand) or client.open_calls > sum(
                op.wait_for_ms == ENDLESS_WAIT_MS for op in client.waits
            ):
                return True
        if any(
            client.holder.processes.alive
            for client in self._workload.clients.values()
            if client.holder.paused
        ):
            return True
        stopping = (name for name, each in self._stack.processes.items() if not each.is_running)
        if any(map(self._conditions.can_act, stopping)):
            return True
        if not self._leader_commits():
            return False
        is_held = self._are_awaited(each.job_id for each in store.leases.values())
        if is_held or any(not name.startswith(LOCK_PREFIX) for name in store.locks):
            return True
        shifts_ms = sum(
            abs(fault.amount) for fault in self._case.plan if fault.kind is K.CLOCK_WRONG_FOR_GOOD
        )
        now_wt = self._stack.computers[member_id(1)].clock.epoch_ms + self._world.now_ns() // MS
        timed = chain(
            self._workload.delayed(store, now_wt - 2 * shifts_ms), self._workload.waits_for_rate(store)
        )
        workers = self._workers()
        return bool(workers) and any(self._takers(job, workers) for job in timed)

    def _takers(self, job: Job, workers: Sequence[ProcessId]) -> Sequence[ProcessId]:
        """Return those of these workers whose App can run a job. If it waits for a job that none of
        them can run, there are none."""
        workload = self._workload
        if len(workload.declarations.versions) == 1:
            return workers
        takers = [
            [name for name in workers if workload.can_run(name, each)]
            for each in with_jobs_ahead(self._stack.log.store, job)
        ]
        return takers[0] if all(takers) else []

    def _no_taker(self, job: Job, workers: Sequence[ProcessId]) -> str:
        if not workers:
            return "no worker is up and connected"
        return UNFIT if any(self._workload.has_refused(name, job) for name in workers) else NO_TAKER

    def _are_awaited(self, job_ids: Iterable[str]) -> bool:
        """Return whether the story waits for one of these jobs."""
        jobs = map(self._stack.log.store.jobs.get, job_ids)
        return any(job is None or not self._workload.is_beyond_story(job) for job in jobs)

    def _left(self) -> Iterator[Left]:
        workers = self._workers()
        store = self._stack.log.store
        if not any(each.has_lost_only_disk for each in self._stack.computers.values()):
            for job, state in self._workload.unfinished(store).items():
                takers = self._takers(store.jobs[job], workers)
                obstacle = "" if takers else self._no_taker(store.jobs[job], workers)
                yield Left(fill("{} is still {}", tagged(Tag.JOB, job), state), obstacle, takers)
        for number, client in self._awake_clients():
            yield from (self._wait_of(number, op) for op in client.waits)
        if self._operator.is_busy:
            yield Left("a change of the members is not made", self._lost_member())
        if self._leader():
            for member in filter(self._lags, self._stack.members):
                yield Left(fill("{} does not catch up", lane(member)), doers=[member])
        elif self._conditions.majority():
            yield Left("no member leads")

    def _lost_member(self) -> str:
        """Name a member that a change waits for in vain, or return ""."""
        computers = self._stack.computers
        lost = [name for name in self._stack.members if computers[name].cannot_rejoin]
        return fill("no restart brings {} back after the loss of its data", lane(lost[0])) if lost else ""

    def _wait_of(self, number: int, op: LockOp | FetchOp) -> Left:
        who = lane(client_id(number))
        process = self._stack.processes_of_clients[number - 1]
        cut_off = "" if self._conditions.is_served(process) else "it is cut off"
        if isinstance(op, LockOp):
            return Left(fill("{} waits for the lock on {}", who, resource_of(op)), cut_off, [process])
        no_job = "" if self._is_offered() else "no offered job is left"
        return Left(fill("{} waits for a job to fetch", who), cut_off or no_job, [process])

    def _lags(self, member: ProcessId) -> bool:
        """Return whether a member that reaches the leader lacks entries or its vote."""
        leader = self._stack.leader
        assert leader is not None
        if not self._conditions.can_act(member) or not self._conditions.are_linked(member, self._leader()):
            return False
        node = self._stack.nodes.get(member)
        if node is None or node.node_id in leader.membership.awaiting_vote:
            return True
        raft = node.replica.raft
        return bool(raft.rejoining) or raft.applied_index < self._commit_index

    def _is_offered(self) -> bool:
        jobs = self._stack.log.store.jobs.values()
        return any(job.state == ENQUEUED and job.spec.queue == OFFERED for job in jobs)

    # ------------------------------------------------------------------ who can still act

    def _leader(self) -> ProcessId:
        """Return the leader if it can act, or ""."""
        leader = self._stack.leader
        if leader is None or not self._conditions.can_act(name := member_id(leader.node_id)):
            return ProcessId("")
        return name

    def _leader_commits(self) -> bool:
        """Return whether the leader has committed an entry of its term. Only then does time pass
        in the log."""
        name = self._leader()
        return bool(name) and self._stack.nodes[name].replica.raft.has_own_term_commit

    def _awake_clients(self) -> list[tuple[int, StackClient]]:
        processes = self._stack.processes_of_clients
        return [
            (number, each)
            for number, each in self._workload.clients.items()
            if self._conditions.can_act(processes[number - 1])
        ]

    def _workers(self) -> list[ProcessId]:
        """Return the processes of the workers that are up and connected."""
        return [*filter(self._conditions.is_served, self._stack.processes_of_clients[:-1])]
