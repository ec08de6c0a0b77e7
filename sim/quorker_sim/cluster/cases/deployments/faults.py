"""Says what a deployment's faults strike, for the simulator, its stories and real processes."""

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, TypeAlias

from quorker_sim.cases.case import Case
from quorker_sim.cases.fault_words import FaultStart, format_length
from quorker_sim.cases.faults import FOREVER_NS, Fault, FaultKind, Target
from quorker_sim.cases.fields import HOUR_MS
from quorker_sim.cluster.cases.deployments.task_calls import TaskCall
from quorker_sim.cluster.cases.deployments.vocabulary import FAULTS, OF_TASKS, OF_WORKERS, STRIKES, WORDS
from quorker_sim.cluster.cases.operations import OpKind
from quorker_sim.cluster.cases.subjects import Deployment
from quorker_sim.world.phrases import format_duration, listed
from quorker_sim.world.process_ids import ProcessId, member_id
from quorker_sim.world.text import fill, lane
from quorker_sim.world.units import MS, US

F = FaultKind
Link: TypeAlias = tuple[ProcessId, ProcessId]  # the names of a sender and a receiver
OF_DATA: Final = (F.WIPE, F.FILE_ROT)
OF_RATES: Final = (F.CLOCK_RATE, F.CLIENT_CLOCK_RATE)
OF_LIFE: Final = (F.CRASH, F.CLIENT_CRASH, F.STOP, F.POWER_CUT, *OF_DATA)
OF_DEPLOYS: Final = (F.CRASH, F.CLIENT_CRASH, F.STOP, F.ADD_WORKER)  # They may change the App of a worker.
OF_LINKS: Final = (F.ISOLATE, F.CLIENT_ISOLATE, F.DEAF, F.MUTE, F.POWER_CUT)
OF_DISKS: Final = (F.DISK_SLOW, F.DISK_STALL, F.FILE_FULL)
OF_FREEZES: Final = (F.PAUSE, F.CLIENT_PAUSE)
OF_RUNNING_PROCESSES: Final = (F.STOP, *OF_FREEZES)
OF_SIGNALS: Final = (F.CRASH, F.CLIENT_CRASH, *OF_DATA, *OF_RUNNING_PROCESSES)
"""These faults strike the processes of one instant. The others are states of the network or of
machines, and also hold for a process that joins while they last."""
TORN: Final = 1  # the `amount` of a power cut that tears a write
RATES: Final = (0.5, 2)  # Timers ring in true time, so a faster clock would miss its own deadlines.
SHARES: Final = (0.001, 0.5)  # With more losses, the mean wait for TCP's doubling timeouts has no bound.
RENEWALS: Final = 3  # A lease is renewed this often during its length.
RETRIES_AWAITED_MS: Final = 600_000  # Without `until`, no story waits longer for a retry after its last line.
ENDLESS_WAIT_MS: Final = HOUR_MS  # Such a wait for a job or a lock does not keep a run going.


def planned_ns(case: Case[Deployment]) -> int:
    """Return when the last line of the file has begun, and each fault with `for` has ended."""
    ends = (fault.at_ns + (fault.for_ns if fault.for_ns < FOREVER_NS else 0) for fault in case.plan)
    return max([0, *ends, *(op.at_ns for op in case.subject.ops)])


def members_at(case: Case[Deployment], at_ns: int) -> int:
    """Return the number of members at this time, if all earlier changes of the file are made."""
    changes = [op.kind for op in case.subject.ops if op.at_ns <= at_ns]
    return case.subject.voters + changes.count(OpKind.ADD_MEMBER) - changes.count(OpKind.REMOVE)


def kind_of(word: str, target: Target, group: Sequence[ProcessId]) -> FaultKind:
    is_of_workers = all(name.is_client for name in group) if group else target is Target.HOLDER
    return OF_WORKERS.get(FAULTS[word].kind, FAULTS[word].kind) if is_of_workers else FAULTS[word].kind


def usual_side(word: str, everybody: Sequence[ProcessId]) -> tuple[ProcessId, ...]:
    """Return the processes at the other end of a fault's links, if its line has no `from`."""
    if FAULTS[word].kind in (F.DEAF, F.MUTE):
        return tuple(name for name in everybody if name.is_member)
    return tuple(everybody) if FAULTS[word].kind in (*OF_LINKS, F.SLOW_PAIR, F.LOSSY_LINK) else ()


def later_members(fault: Fault, case: Case[Deployment]) -> list[ProcessId]:
    """Return the new members and workers for which a fault holds when they join, in that order."""
    if fault.kind in OF_SIGNALS:
        return []
    added = [(op.at_ns, member_id(op.node)) for op in case.subject.ops if op.kind is OpKind.ADD_MEMBER]
    added += [(at_ns, name) for name, at_ns in later_workers(case).items()]
    added.sort(key=lambda each: each[0])
    return [name for at_ns, name in added if at_ns < fault.at_ns + fault.for_ns and name in fault.group]


def later_workers(case: Case) -> dict[ProcessId, int]:
    """Return when each worker of `add-worker` starts."""
    return {name: fault.at_ns for fault in case.plan if fault.kind is F.ADD_WORKER for name in fault.group}


def drift_words(ppm: int) -> str:
    return f"{abs(ppm) / 10_000:g} % too {'fast' if ppm > 0 else 'slowly'}"


def has_other_targets(fault: Fault, case: Case[Deployment], exists: Callable[[ProcessId], bool]) -> bool:
    """Return whether the member of a fault has been removed or not yet added, while its line has
    other targets. A line for a zone has a fault for each member that is ever in this zone."""
    line = (WORDS[fault.kind], fault.at_ns, fault.for_ns)
    of_line = (each for each in case.plan if (WORDS[each.kind], each.at_ns, each.for_ns) == line)
    is_absent = bool(fault.group) and not any(map(exists, fault.group))
    return is_absent and any(exists(name) for each in of_line for name in each.group)


def links_of(fault: Fault, struck: Sequence[ProcessId]) -> list[Link]:
    """Return the links that a fault cuts or slows down, if it strikes these processes. A member
    of its group that joins later is on their side."""
    side = fault.group if struck and fault.group else struck
    outgoing = [(one, other) for one in side for other in fault.others if other not in side]
    incoming = [(other, one) for one, other in outgoing]
    return {F.DEAF: incoming, F.MUTE: outgoing}.get(fault.kind, outgoing + incoming)


def delay_ns(fault: Fault, case: Case[Deployment]) -> int:
    """Return the `delay` of a slow link or disk."""
    return fault.amount * (US if fault.kind is F.SLOW_PAIR else case.disk.median_ns)


def usual_delays(case: Case[Deployment]) -> dict[Link, float]:
    """Return the seconds that each link between zones takes."""
    pairs = (((each.one, each.other), each.time_ns / 2e9) for each in case.subject.round_trips)
    return {link: seconds for pair, seconds in pairs for link in (pair, (pair[1], pair[0]))}


def describe_deployment_fault(
    fault: Fault, struck: Sequence[ProcessId], later: Sequence[ProcessId], case: Case[Deployment]
) -> tuple[FaultStart, dict[str, Any]]:
    """Return the data and the details of the event with which a fault begins. It also holds for
    the members `later`, which have not joined yet."""
    others = [name for name in fault.others if name not in (*struck, *fault.group)]
    is_rest = {*struck, *fault.group, *others} == {*case.subject.process_names}
    targets = [*map(lane, struck), *(fill("the future {}", lane(name)) for name in later)]
    size_ns = abs(fault.amount) * MS if fault.kind is F.CLOCK_WRONG_FOR_GOOD else delay_ns(fault, case)
    time = format_length(fault.for_ns) if fault.for_ns < FOREVER_NS else "the rest of the run"
    values = {
        "who": listed(targets) if struck else f"the {fault.target}",
        "others": "all others" if is_rest and len(others) > 1 else listed([*map(lane, others)]),
        "time": time,
        "again": fill("may start again after {}", format_duration(fault.for_ns))
        if fault.for_ns < FOREVER_NS
        else "will not start again",
        "amount": format_duration(size_ns),
        "way": "ahead" if fault.amount > 0 else "back",
        "drift": drift_words(fault.amount),
        "share": f"{fault.amount / 10_000:g} %",
        "version": f"; it starts with the App {fault.app}" if fault.app else "",
    }
    if fault.kind in OF_TASKS:
        values |= _words_of_task(fault, struck, case)
    word = STRIKES[WORDS[fault.kind]]
    members = [name.number for name in struck if name.is_member]
    ending = fill(word.ends, **values | ({"who": listed([*map(lane, (*struck, *later))])} if later else {}))
    start = FaultStart(str(fault.kind), fill(word.begins, **values), ending)
    node = members[0] if len(members) == len(struck) == 1 else 0
    names = [*map(str, struck)]
    details = {**start.details(fault.for_ns), "word": WORDS[fault.kind], "node": node, "struck": names}
    if fault.kind in OF_TASKS and fault.call:
        details["task"] = TaskCall.of(fault.call).words()
    return start, details


def _words_of_task(fault: Fault, struck: Sequence[ProcessId], case: Case[Deployment]) -> dict[str, str]:
    task = TaskCall.of(fault.call).words() if fault.call else "a job"
    if struck and {*struck} != {*case.subject.processes_of_clients[:-1]}:
        task = fill("{} on {}", task, listed([*map(lane, struck)]))
    after = f" after {format_duration(fault.amount * MS)}," if fault.amount else ""
    return {"task": task, "error": fault.error, "after": after}


def why_impossible(fault: Fault, case: Case[Deployment]) -> Iterator[str]:
    """Yield why a deployment cannot have this fault. No line of a file causes these reasons, but a
    saved run may have been edited."""
    if fault.kind not in WORDS:
        yield f"kind: a deployment has no {fault.kind}; one of: {', '.join(WORDS)}"
    if fault.kind in OF_RATES and not RATES[0] <= 1 + fault.amount / 1e6 <= RATES[1]:
        yield f"amount: {fault.amount / 1e6} must be from {RATES[0] - 1} to {RATES[1] - 1}"
    if fault.kind is F.LOSSY_LINK and not SHARES[0] <= fault.amount / 1e6 <= SHARES[1]:
        yield f"amount: {fault.amount / 1e6} must be from {SHARES[0]} to {SHARES[1]}"
    if fault.kind is F.ADD_WORKER and not {*fault.group} & {*case.subject.processes_of_clients[:-1]}:
        yield f"group: {fault.kind} must name a worker"
    if fault.app and fault.kind not in OF_DEPLOYS:
        yield f"app: {fault.kind} starts no worker; leave it out"
    if unknown := {*fault.group, *fault.others} - {*case.subject.process_names}:
        yield f"group: {min(unknown)!r} must be one of: {', '.join(case.subject.process_names)}"
    if bool(fault.group) == (fault.target in (Target.LEADER, Target.FOLLOWER, Target.HOLDER)):
        yield 'group: give either a group, or the target "leader", "follower" or "holder"'
