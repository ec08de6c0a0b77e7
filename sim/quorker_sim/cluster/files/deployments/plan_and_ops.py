"""Turns the lines of `[[plan]]` and `[[ops]]` into the faults and operations of a case."""

import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final, NamedTuple, cast

from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import NODES_MAX, Case, by_time
from quorker_sim.cases.fault_table import KINDS, YEAR_MS
from quorker_sim.cases.faults import FOREVER_NS, Fault, FaultKind, Target
from quorker_sim.cases.fields import HOUR_MS, HOUR_NS
from quorker_sim.cases.units import Table, duration_text
from quorker_sim.cluster.cases.deployments.faults import (
    ENDLESS_WAIT_MS,
    OF_DATA,
    RATES,
    SHARES,
    TORN,
    kind_of,
    planned_ns,
    usual_side,
)
from quorker_sim.cluster.cases.deployments.rules import rule_in
from quorker_sim.cluster.cases.deployments.task_calls import NEEDS_APP, TaskCall, app_in, call_in, name_in
from quorker_sim.cluster.cases.deployments.values import Values, advice, table_at
from quorker_sim.cluster.cases.deployments.vocabulary import (
    CHANGES,
    FAULT_KEYS,
    FAULTS,
    OF_TASKS,
    OP_KEYS,
    OPS,
    TARGETS,
    WORDS_FOR_KINDS,
    FaultWord,
    Key,
)
from quorker_sim.cluster.cases.operations import (
    CounterOp,
    DeploymentOp,
    FetchOp,
    IncrementOp,
    MemberOp,
    NamedLockOp,
    OfferOp,
    OpKind,
    RuleOp,
    TaskOp,
)
from quorker_sim.cluster.cases.subjects import Deployment
from quorker_sim.cluster.files.deployments.chains_and_batches import connected
from quorker_sim.cluster.files.deployments.cluster_table import FAST_DISK, ROUND_TRIP_MAX_NS, ClusterTable
from quorker_sim.world.process_ids import ProcessId, member_id
from quorker_sim.world.randomness import MILLION
from quorker_sim.world.units import MS, SECOND, US

F = FaultKind
K = OpKind
OF_ALL_LINES: Final = dict.fromkeys(("at", "kind"), Key(None, ""))
ONLY_OF_DEPLOYMENTS: Final = ("member", "worker", "zone", "rate", "torn", "tenant", "limit")
MOVING_TARGETS: Final = (Target.LEADER, Target.FOLLOWER, Target.HOLDER)
NUMBERED: Final = re.compile(r"(?P<role>worker|member|)s?[ _-]*(?P<number>\d+)", re.IGNORECASE)


class FileLine(NamedTuple):
    word: str
    at_ns: int
    values: Values
    number: int = 1  # counts the repetitions of the line


def case_of_deployment(cluster: ClusterTable, items: Sequence[tuple[str, object]]) -> Case[Deployment]:
    """Return the case with these lines, which each come after their place in the file. Raises
    `InvalidInput`."""
    lines = sorted(
        (_line(table_at(item, where), where) for where, item in items), key=lambda each: each.at_ns
    )
    lines = [*_numbered(lines)]
    until_ns = cluster.case.subject.deployment.until_ms * MS
    for line in (each for each in lines if 0 < until_ns <= each.at_ns):
        line.values.refuse("at", f"is not before `until`, {duration_text(until_ns)}; end the story later")
    workers = [_new_worker(line, cluster) for line in lines if line.word == "add-worker"]
    of_members = (line for line in lines if line.word in CHANGES and line.word != "add-worker")
    changes = [op for line in of_members for op in _changes(line, cluster)]
    faults = [(line, fault) for line in lines if line.word in FAULTS for fault in _faults(line, cluster)]
    harms = [(line, fault) for line, fault in faults if fault.kind in OF_DATA]
    for line, _ in harms[1:]:
        line.values.refuse(
            "kind", "may strike one member in a file; this counts lost-disk and damaged-disk together"
        )
    calls = connected((_call(line, cluster), _name_of_job(line)) for line in lines if line.word in OPS)
    knobs = cluster.case.subject.deployment
    versions = dict.fromkeys(app_in(line.values) for line in lines)
    case = replace(
        cluster.case,
        subject=replace(
            cluster.case.subject,
            deployment=replace(
                knobs, versions=tuple(each for each in versions if each not in ("", knobs.app))
            ),
            spares=len(cluster.members) - cluster.case.subject.voters,
            ops=by_time([*changes, *calls]),
        ),
        plan=by_time([*workers, *(fault for _, fault in faults)]),
    )
    round_trips = tuple(cluster.round_trips(case.subject.process_names))
    return replace(
        case,
        subject=replace(case.subject, round_trips=round_trips),
        chaos_ns=max(1, planned_ns(case), until_ns),
    )


def _numbered(lines: Sequence[FileLine]) -> Iterator[FileLine]:
    counts = Counter[str]()
    for line in lines:
        counts[line.values.where] += 1
        yield line._replace(number=counts[line.values.where])


def _task_call(line: FileLine, cluster: ClusterTable) -> str:
    return call_in(line.values, line.number, has_app=bool(cluster.case.subject.deployment.app))


def _name_of_job(line: FileLine) -> str:
    return name_in(line.values, line.number) if line.word == "enqueue" else ""


def _version(line: FileLine, cluster: ClusterTable) -> str:
    """Return the App with which the workers of a line start, or "" if that stays the same."""
    if "app" in line.values and not cluster.case.subject.deployment.app:
        line.values.refuse("app", NEEDS_APP)
    return app_in(line.values)


def word_of_deployments(line: object) -> str:
    """Return a kind or a key of this line that no file without `[cluster]` has, or ""."""
    given = cast("dict[str, object]", line) if isinstance(line, dict) else {}
    kind = str(given.get("kind"))
    if kind not in (*FAULTS, *CHANGES, *OPS):
        return ""
    if kind not in (*KINDS, *OpKind):
        return kind
    return next((key for key in given if key in ONLY_OF_DEPLOYMENTS), "")


def _line(given: Table, where: str) -> FileLine:
    if "kind" not in given:
        raise InvalidInput(f"{where}: 'kind' is missing")
    word = str(given["kind"])
    words = [*FAULTS, *CHANGES, *OPS]
    if word in WORDS_FOR_KINDS:
        raise InvalidInput(
            f"{where}.kind: {word!r} is a word of files without [cluster]; write {WORDS_FOR_KINDS[word]!r}, "
            "whose keys `quorker sim keys` lists"
        )
    if word not in words:
        is_of_search = word in (*FaultKind, *OpKind)
        problem = (
            "belongs to the search, and not to a file with [cluster]" if is_of_search else "is not allowed"
        )
        raise InvalidInput(f"{where}.kind: {given['kind']!r} {problem}; {advice(word, words)}")
    values = Values(given, where, {**OF_ALL_LINES, **_keys_of(word)})
    return FileLine(word, values.ns("at"), values)


def _keys_of(word: str) -> Mapping[str, Key]:
    if word in OPS:
        return {key: OP_KEYS[key] for key in ("worker", *OPS[word].keys)}
    names = CHANGES[word].keys if word in CHANGES else (*TARGETS, "for", *FAULTS[word].keys)
    return {key: FAULT_KEYS[key] for key in names}


def _zone(values: Values, cluster: ClusterTable) -> str:
    if not cluster.zones:
        values.refuse("zone", "is unknown; add `zones` to [cluster]")
    return values.word("zone", sorted({*cluster.zones.values()}))


# ---------------------------------------------------------------------- changes of the members


def _new_worker(line: FileLine, cluster: ClusterTable) -> Fault:
    zone = _zone(line.values, cluster) if "zone" in line.values else cluster.zones.get(cluster.client)
    group = (cluster.add_worker(line.values, zone),)
    return Fault(line.at_ns, F.ADD_WORKER, 0, group=group, app=_version(line, cluster))


def _changes(line: FileLine, cluster: ClusterTable) -> Iterator[MemberOp]:
    """Yield the operator's steps, and add a new member to `cluster`."""
    word, at_ns, values, _ = line
    zone = _zone(values, cluster) if "zone" in values else cluster.zones.get(cluster.client)
    if word != "add-member":
        old = values.number("member", 1, len(cluster.members))
        zone = cluster.zones.get(member_id(old))
        yield MemberOp(at_ns, K.REMOVE, old)
    if word != "remove-member":
        if (new := len(cluster.members) + 1) > NODES_MAX:
            values.refuse("kind", f"would add member {new}, and a file may have {NODES_MAX} members")
        cluster.members.append(member_id(new))
        cluster.zones |= {member_id(new): zone} if zone else {}
        yield MemberOp(at_ns, K.ADD_MEMBER, new)


# ---------------------------------------------------------------------- faults


def _faults(line: FileLine, cluster: ClusterTable) -> Iterator[Fault]:
    word = FAULTS[line.word]
    values = line.values
    target, names = _targets(line, cluster)
    for_ns = (
        values.ns("for", 0, HOUR_NS - line.at_ns, ", so that it ends within an hour")
        if "for" in values
        else FOREVER_NS
    )
    others = _other_side(line, cluster)
    amount = _amount(line)
    if others and not {*others} - {*names}:
        values.refuse("kind", "has nobody on its other side; name fewer targets, or change `from`")
    has_no_log = target is Target.HOLDER or (names and all(name.is_client for name in names))
    if "torn" in values and amount and has_no_log:
        values.refuse("torn", "needs a member as its target, because only members have a log")
    app = _version(line, cluster)
    if app and "for" not in values:
        values.refuse("app", 'has no effect unless the worker starts again; add for = "1s"')
    if app and target is not Target.HOLDER and not {*names} & {*cluster.workers}:
        values.refuse(
            "app", "is the App of a worker, and this line names none; add `worker`, such as worker = 1"
        )
    groups = [(name,) for name in names] if word.of_each and names else [tuple(names)]
    for group in groups:
        kind = kind_of(line.word, target, group)
        fault = Fault(line.at_ns, kind, for_ns, target, amount=amount, others=others, group=group)
        if {*group} <= {*cluster.workers}:
            fault = replace(fault, app=app)
        yield _with_task(fault, line, cluster) if kind in OF_TASKS else fault


def _with_task(fault: Fault, line: FileLine, cluster: ClusterTable) -> Fault:
    values = line.values
    workers = tuple(name for name in fault.group if name in cluster.workers)
    if not workers and fault.target is not Target.HOLDER:
        values.refuse("kind", "strikes workers, and this line has none; name a worker, or no target")
    error = str(values["error"]) if fault.kind is F.FAILING_TASK else ""
    delay_ms = values.ms("delay") if "delay" in values else 0
    return replace(fault, group=workers, call=_task_call(line, cluster), error=error, amount=delay_ms)


def _targets(line: FileLine, cluster: ClusterTable) -> tuple[Target, list[ProcessId]]:
    """Return a target that is chosen when the fault begins, or else the struck processes."""
    word = FAULTS[line.word]
    values = line.values
    given = [key for key in TARGETS if key in values]
    if not given and word.kind in OF_TASKS:
        return Target.ANY, cluster.workers
    if not given and word.kind is F.POWER_CUT:
        return Target.ANY, cluster.members
    if not given:
        raise InvalidInput(
            f"{values.where}: say whom this {line.word} strikes, with one of: {', '.join(TARGETS)}"
        )
    if "target" in values and len(given) > 1:
        values.refuse("target", f"contradicts `{given[1]}`; leave one of the two out")
    if numbered := NUMBERED.fullmatch(str(values.given.get("target"))):
        key = numbered["role"].lower() or "member"
        values.refuse("target", f"is no role; write {key} = {numbered['number']} instead of `target`")
    chosen = (
        values.word("target", (*map(str, MOVING_TARGETS), "members", "workers")) if "target" in values else ""
    )
    if "worker" in values or chosen in (Target.HOLDER, "workers"):
        _require_workers(values, "worker" if "worker" in values else "target", word, cluster)
    if chosen in MOVING_TARGETS:
        return Target(chosen), []
    names = [*{"members": cluster.members, "workers": cluster.workers}.get(chosen, ())]
    if "member" in values:
        names += _named(values, "member", cluster.members, "members")
    if "worker" in values:
        names += _named(values, "worker", cluster.workers, "workers")
    if "zone" in values:
        names += _in_zone(_zone(values, cluster), word, cluster)
    if not names:
        values.refuse("zone", "has no member")
    return Target.ANY, [*dict.fromkeys(names)]


def _require_workers(values: Values, key: str, word: FaultWord, cluster: ClusterTable) -> None:
    if not word.of_workers:
        values.refuse(key, f"cannot be struck by {values['kind']}, which strikes only members")
    if not cluster.workers:
        values.refuse(key, "names a worker, and [cluster] has workers = 0")


def _named(values: Values, key: str, names: Sequence[ProcessId], what: str) -> list[ProcessId]:
    return [names[number - 1] for number in values.numbers(key, range(1, len(names) + 1), what)]


def _in_zone(zone: str, word: FaultWord, cluster: ClusterTable) -> list[ProcessId]:
    """Return the processes of a zone that this fault can strike. Only the network's faults
    concern the client."""
    names = [*cluster.members, *(cluster.workers if word.of_workers else ())]
    names += [cluster.client] if "from" in word.keys else []
    return [name for name in names if cluster.zones[name] == zone]


def _other_side(line: FileLine, cluster: ClusterTable) -> tuple[ProcessId, ...]:
    word = FAULTS[line.word]
    values = line.values
    everybody = [*dict.fromkeys([*cluster.members, *cluster.workers, cluster.client])]
    if "from" not in values:
        return usual_side(line.word, everybody)
    if not isinstance(values["from"], str):
        return tuple(_named(values, "from", cluster.members, "members"))
    sides = {"all": everybody, "members": cluster.members, "clients": everybody[len(cluster.members) :]}
    sides |= {zone: _in_zone(zone, word, cluster) for zone in cluster.zones.values()}
    if values["from"] not in sides and (numbered := NUMBERED.fullmatch(str(values["from"]))):
        instead = '"clients"' if numbered["role"].lower() == "worker" else numbered["number"]
        values.refuse("from", f"is no side; write from = {instead}")
    return tuple(dict.fromkeys(sides[values.word("from", sides)]))


def _amount(line: FileLine) -> int:
    """Return the amount in the unit of the fault's kind."""
    match FAULTS[line.word].kind:
        case F.SLOW_PAIR:
            return line.values.ns("delay", US, ROUND_TRIP_MAX_NS) // US
        case F.DISK_SLOW:
            return line.values.ns("delay", MS, 60 * SECOND) // FAST_DISK.median_ns
        case F.CLOCK_WRONG_FOR_GOOD:
            return line.values.ms("by", -YEAR_MS, YEAR_MS) or line.values.refuse(
                "by", "would change no clock"
            )
        case F.CLOCK_RATE:
            return line.values.ppm("rate", *RATES) - MILLION or line.values.refuse(
                "rate", "would change no clock"
            )
        case F.LOSSY_LINK:
            return line.values.ppm("share", *SHARES)
        case F.POWER_CUT:
            return TORN if line.values.flag("torn") else 0
        case _:
            return 0


# ---------------------------------------------------------------------- calls


def _call(line: FileLine, cluster: ClusterTable) -> DeploymentOp:
    word, at_ns, values, _ = line
    holds = word in ("fetch", "lock")
    if (holds or "worker" in values) and not cluster.workers:
        values.refuse("kind", "is made by a worker here, and [cluster] has workers = 0")
    caller = 1 if holds else len(cluster.workers) + 1
    caller = values.number("worker", 1, len(cluster.workers)) if "worker" in values else caller
    if word == "set-rule":
        if not cluster.case.subject.deployment.app:
            values.refuse("kind", NEEDS_APP)
        return RuleOp(at_ns, caller, call=rule_in(values).encoded())
    if word == "read":
        is_local = values.word("consistency", ("local", "linearizable")) == "local"
        return CounterOp(
            at_ns, K.READ_LOCAL if is_local else K.READ_LINEAR, caller, counter=values.name("name", "counter")
        )
    wait_ms = (
        ENDLESS_WAIT_MS if holds and "wait_for" not in values else values.ms("wait_for", not holds, HOUR_MS)
    )
    match word:
        case "enqueue":
            call = _task_call(line, cluster)
            of_task = (
                each.time_ms
                for each in cluster.case.subject.deployment.work
                if each.task == TaskCall.of(call).task
            )
            work_ms = values.ms("work") if "work" in values else next(of_task, 0)
            delay_ms = values.ms("delay")
            priority = values.number("priority", -100, 100)
            return TaskOp(
                at_ns,
                caller,
                work_ms=work_ms,
                delay_ms=delay_ms,
                priority=priority,
                patience_ms=0 if call and "wait_for" not in values else wait_ms,  # 0: as the App says
                call=call,
            )
        case "fetch":
            then = values.word("then", ("acknowledge", "requeue", "forget"))
            renew = values.flag("renew")
            return FetchOp(
                at_ns, caller, wait_for_ms=wait_ms, work_ms=values.ms("work"), renew=renew, then=then
            )
        case "lock":
            name = values.name("name", "resource")
            return NamedLockOp(at_ns, caller, wait_for_ms=wait_ms, hold_ms=values.ms("work"), lock_name=name)
        case "write":
            return IncrementOp(at_ns, caller, patience_ms=wait_ms, counter=values.name("name", "counter"))
        case _:
            return OfferOp(at_ns, caller, patience_ms=wait_ms)
