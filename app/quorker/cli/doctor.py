"""`quorker doctor` checks for problems, and says how to fix them.

The command connects to every given address, and to every member that one of the answers names, to
check its findings and its setup. No single answer is trusted, because that member may be cut off or
belong to another cluster. `recovery_plan` makes one plan from all answers. The checks of this
machine are in `machine_checks`.
"""

import os
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from ipaddress import ip_address
from itertools import combinations
from operator import itemgetter
from pathlib import Path
from statistics import median
from typing import Final

import trio

from quorker.admin import reads
from quorker.admin.members import findings_of
from quorker.admin.retries import retries_text, retry_groups
from quorker.cli.check_results import CheckResult, judged, print_results
from quorker.cli.machine_checks import GIB, check_machine
from quorker.cli.options import (
    DEFAULT_ADDRESS,
    DESERTED_SECONDS,
    ClientOptions,
    DoctorOptions,
    client_program,
)
from quorker.cli.recovery_plan import MemberState, Plan, make_plan
from quorker.cli.status import uncertain_text
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, NotApplied, QuorkerError
from quorker_core.member.findings import (
    MEMBER_UNREACHABLE,
    NO_LEADER,
    SAVE_ONLY_COPY,
    SECOND_CLUSTER,
    Finding,
    merge_findings,
)
from quorker_core.version import VERSION
from quorker_transport.client.route import START_ONE
from quorker_transport.clock import wall_ms
from quorker_transport.connection import Connection, Status
from quorker_transport.member.empty_directory import is_waiting
from quorker_transport.member.health import IF_SILENT, status_findings
from quorker_transport.network.endpoint import parse_address, split_addresses
from quorker_transport.network.reachability import is_silent, reason_of
from quorker_transport.network.sockets import look_up

NOTHING_GIVEN: Final = DoctorOptions()
SAMPLES: Final = 8
ANSWER_SECONDS: Final = 5.0
CLOCKS_APART_SECONDS: Final = 0.5
LOOPBACK: Final = "127.0.0.1"
IN_KUBERNETES: Final = "KUBERNETES_SERVICE_HOST"
SEE_PLAN: Final = "follow the plan"
ADD_ONE: Final = "start another one with --join, and run `quorker member add ID=HOST:PORT`"
CHECK_OF_FINDING: Final = {
    **dict.fromkeys(
        (
            "no_leader",
            "second_cluster",
            "members_disagree",
            "files_missing",
            "member_rejoining",
            "member_unreachable",
            "member_behind",
            "overloaded",
            "migration_failed",
            "state_large",
        ),
        "members",
    ),
    **dict.fromkeys(("disk_full", "disk_low", "snapshot_failing"), "disk space"),
    **dict.fromkeys(
        ("store_full", "store_nearly_full", "failed_jobs_evicted", "failed_jobs_removed", "history_gap"),
        "store",
    ),
    "results_evicted": "store",
    "disk_slow": "fsync",
    "clock_skew": "clocks",
    **dict.fromkeys(("certificate_expired", "certificate_expiring"), "certificates"),
}
"""Maps the code of a finding (a problem that a member reports) to the check of `quorker doctor`
that shows it. Findings that are not listed belong to the check `jobs`."""


doctor_program = client_program("doctor")


@doctor_program.default
async def doctor(*, options: DoctorOptions = NOTHING_GIVEN) -> int:
    """Check the members of a cluster, or with --data the disk, limits and settings of this machine.

    It changes nothing. Exit code 1 means that it found an error.
    """
    results = list[CheckResult]()
    if options.data is not None:
        results += check_machine(options.data, options.secret_file)
    if options.address or options.data is None:
        results += await check_cluster(options, split_addresses(options.address) or (DEFAULT_ADDRESS,))
    return EXIT_REFUSED if print_results(options.output, results) else EXIT_OK


# The checks of a cluster ------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Probe:
    """Holds the result of connecting to one member. `why` says why the member did not answer, and
    `hosts` has the IP addresses of its name.

    `ahead_ms` is how far the member's wall clock is ahead of this machine's clock, or None if the
    member does not report its time. `node` is 0 for an address that belongs to no known member.
    """

    node: int
    address: str
    status: Status | None = None
    why: str = ""
    hosts: tuple[str, ...] = ()
    round_trip_ms: float = 0.0
    ahead_ms: float | None = None
    findings: tuple[Finding, ...] = ()

    @property
    def text(self) -> str:
        return f"{self.node} at {self.address or 'an unknown address'}"


async def check_cluster(client: ClientOptions, addresses: Sequence[str]) -> list[CheckResult]:
    """Check all members. Raises errors that waiting cannot fix, such as a wrong secret."""
    unanswered = "if they run elsewhere, correct --address"
    try:
        async with client.connect(*addresses) as connection:
            probes = await _probe_all(client, addresses)
            failures = await _failures_text(connection)
    except NotApplied as error:
        return [CheckResult("error", "members", str(error), unanswered)]
    statuses = [each.status for each in probes.values() if each.status is not None]
    if not statuses:
        return [
            CheckResult("error", "members", f"{address}: {probes[address].why}", unanswered)
            for address in probes
        ]
    alike = (each for each in statuses if each.cluster_id == statuses[0].cluster_id)
    known = max(alike, key=lambda each: (bool(each.leader), each.term, each.applied_index))
    members = [_of_member(node, address, probes) for node, address in known.addresses]
    further = [probes[address] for address in probes if all(address != each.address for each in members)]
    given = [each for each in further if each.status is not None or each.address in addresses]
    return list(
        judge_cluster(known, members, given, is_kubernetes=IN_KUBERNETES in os.environ, failures=failures)
    )


async def _failures_text(connection: Connection) -> str:
    """Count the failed jobs and the retries. Return "" if there are none, or if the member cannot
    answer, which the other checks report."""
    with trio.move_on_after(ANSWER_SECONDS), suppress(QuorkerError):
        if (await connection.status()).leader:
            counts = await reads.run(connection, reads.statistics())
            retries = retries_text(await reads.run(connection, retry_groups()))
            if counts["failed"] or counts["uncertain"] or retries:
                failed = f"{counts['failed']} failed{uncertain_text(counts['uncertain'])}"
                return f"{failed}, {retries or 'none waiting for a retry'}"
    return ""


async def _probe_all(client: ClientOptions, addresses: Sequence[str]) -> dict[str, Probe]:
    """Probe these addresses and those that their answers name, each once and all at the same time.
    The given addresses come first in the result."""
    probes = {address: Probe(0, address) for address in addresses}

    async def probe(address: str) -> None:
        found = probes[address] = await _probe(client, address)
        if not found.status:
            return
        for _, named in found.status.addresses:
            if named and named not in probes:
                probes[named] = Probe(0, named)
                nursery.start_soon(probe, named)

    async with trio.open_nursery() as nursery:
        for address in tuple(probes):
            nursery.start_soon(probe, address)
    return probes


def _of_member(node: int, address: str, probes: Mapping[str, Probe]) -> Probe:
    """Return the probe of a member. A sole member may not know its own address, so the address at
    which it has answered is used."""
    answered = (each for each in probes.values() if each.status and each.status.node_id == node)
    found = probes.get(address) or next(answered, Probe(0, "", why="no member knows its address"))
    return replace(found, node=node)


async def _probe(client: ClientOptions, address: str) -> Probe:
    try:
        hosts = await _resolve(address)
    except QuorkerError as error:
        return Probe(0, address, why=str(error))
    try:
        async with client.connect(address, wait=False) as connection:
            await connection.route.looked_up.wait()
            await connection.route.wait_up(min(ANSWER_SECONDS, client.wait_seconds), DESERTED_SECONDS)
            with trio.move_on_after(ANSWER_SECONDS):
                return await _examine(connection, Probe(0, address, hosts=hosts))
    except QuorkerError as error:
        return Probe(0, address, why=str(error).removesuffix(START_ONE), hosts=hosts)
    return Probe(0, address, why=f"connected, but silent for {ANSWER_SECONDS:g} s", hosts=hosts)


async def _examine(connection: Connection, probe: Probe) -> Probe:
    samples = [await _sample(connection.status) for _ in range(SAMPLES)]
    findings = await findings_of(connection, await connection.status())
    # The fastest answer gives the most exact reading of the clock.
    _, ahead_ms, status = min(samples, key=itemgetter(0))
    usual_ms = median(sample[0] for sample in samples)
    return replace(
        probe,
        status=status,
        round_trip_ms=usual_ms,
        ahead_ms=ahead_ms,
        findings=tuple(findings),
    )


async def _resolve(address: str) -> tuple[str, ...]:
    """Return the IP addresses of a member."""
    endpoint = parse_address(address)
    if isinstance(endpoint, Path):
        return (LOOPBACK,)
    try:
        return tuple(sorted(await look_up(endpoint)))
    except OSError as error:
        raise NotApplied(f"{endpoint.host} does not resolve: {reason_of(error)}") from None


async def _sample(ask: Callable[[], Awaitable[Status]]) -> tuple[float, float, Status]:
    """Request a member's status once. Return the round trip time in milliseconds, the milliseconds
    by which the member's clock is ahead of ours, and the status."""
    began = time.perf_counter()
    began_wt = wall_ms()
    status = await ask()
    took_ms = 1000 * (time.perf_counter() - began)
    return took_ms, status.wall_ms - began_wt - took_ms / 2, status


# What the answers mean --------------------------------------------------------------------------


def judge_cluster(
    known: Status,
    members: Sequence[Probe],
    further: Sequence[Probe] = (),
    *,
    is_kubernetes: bool,
    failures: str = "",
) -> Iterator[CheckResult]:
    """Yield the result of each check, and then the plan. `known` is the status that lists the
    `members`. `further` has the addresses that are not in that list."""
    if second := _second_cluster(known, [*members, *further]):
        yield from _results("members", [second])
        return  # Any other advice would mix the answers of two clusters.
    plan = make_plan(known.members, [_state_of(known, each, [*further, *members]) for each in members])
    if plan is not None:  # Check moved members where they run, because the plan covers their addresses.
        members = [
            _answers_of(known, each.node, [*members, *further])[0] if each.node in plan.moved else each
            for each in members
        ]
    reported = {each.node: each.status for each in members if each.status is not None}
    leader_first = sorted(members, key=lambda each: each.node != known.leader)
    findings = merge_findings(finding for each in leader_first for finding in each.findings)
    if plan is not None:
        findings = [
            replace(each, remedy=SEE_PLAN) if each.code == NO_LEADER.code else each for each in findings
        ]
    troubles = [
        *_lost_commits(members),
        *_results("members", findings),
        *_members(known, members, findings),
        *_strangers(known, further),
    ]
    yield from _merged("members", troubles, f"{len(members)}, all answer")
    yield from _merged("names", _names(known, members, is_kubernetes), "each leads to its member")
    yield from _merged("versions", _versions(reported), known.version)
    clocks = {each.node: each.ahead_ms for each in members if each.ahead_ms is not None}
    skewed = _results("clocks", findings)
    yield from skewed
    if len(clocks) > 1 and ((measured := _clocks(clocks)).result == "error" or not skewed):
        yield measured
    answered = [each for each in members if each.status is not None]
    if answered:
        slowest = max(answered, key=lambda each: each.round_trip_ms)
        text = f"{slowest.round_trip_ms:.1f} ms from here to member {slowest.node}"
        remedy = "keep the members in one region, and find out what slows the network or the member"
        yield judged("round trip", text, slowest.round_trip_ms, 50, 500, remedy)
    free = {node: status.disk_free_bytes for node, status in reported.items()}
    if free:
        node = min(free, key=lambda each: free[each])
        text = f"{free[node] / GIB:,.1f} GiB free at member {node}"
        yield from _merged("disk space", _results("disk space", findings), text)
    yield from _results("fsync", findings)
    yield from _results("certificates", findings)
    yield from _merged("settings", _settings(members), "the same everywhere")
    if any(status.leader and status.version == VERSION for status in reported.values()):
        yield from _merged("store", _results("store", findings), "it has capacity for new jobs")
        yield from _merged("jobs", _results("jobs", findings), "none is stuck")
    else:
        # Do not report "ok". Each member that answered either knows no leader or runs another
        # version, so the store and the jobs may not have been checked.
        yield from (*_results("store", findings), *_results("jobs", findings))
    if failures:
        yield CheckResult("ok", "job counts", failures)
    if plan is not None:
        yield from _plan_rows(plan)


def _answers_of(known: Status, node: int, probes: Sequence[Probe]) -> list[Probe]:
    """Return the probes that this member has answered."""
    return [
        replace(each, node=node)
        for each in probes
        if each.status and (each.status.node_id, each.status.cluster_id) == (node, known.cluster_id)
    ]


def _state_of(known: Status, member: Probe, probes: Sequence[Probe]) -> MemberState:
    """Describe a member for the plan. It may answer only at a given address, such as a tunnel."""
    if answers := _answers_of(known, member.node, [member, *probes]):
        first, *more = answers
        return MemberState(
            member.node, first.address, first.status, aliases=tuple(each.address for each in more)
        )
    return MemberState(member.node, member.address, is_waiting=is_waiting(member.why))


def _plan_rows(plan: Plan) -> Iterator[CheckResult]:
    for fact in plan.facts:
        yield CheckResult("plan", "situation", fact)
    for number, step in enumerate(plan.steps, 1):
        yield CheckResult("plan", f"step {number}", "", step)


def _results(check: str, findings: Iterable[Finding]) -> list[CheckResult]:
    """Return a `CheckResult` for each finding that belongs to this check."""
    return [
        CheckResult(each.severity, check, each.full_summary, each.remedy, each.code)
        for each in findings
        if CHECK_OF_FINDING.get(each.code, "jobs") == check
    ]


def _merged(check: str, troubles: Iterable[CheckResult], fine: str) -> Iterator[CheckResult]:
    """Yield the problems that a check found, or one passing result with the text `fine` if it found
    none."""
    found = list(troubles)
    yield from found or [CheckResult("ok", check, fine)]


def _members(known: Status, members: Sequence[Probe], findings: Sequence[Finding]) -> Iterator[CheckResult]:
    """Check for problems that the members do not report themselves, such as a member that only this
    machine cannot reach."""
    reported = [each.status for each in members if each.status is not None]
    unreachable = {each.subject for each in findings if each.code == MEMBER_UNREACHABLE.code}
    if not reported:  # the cluster has answered only at other addresses
        yield from _results("members", status_findings(known))
    for status in reported:
        if status.faulted:
            yield CheckResult("error", "members", f"{status.node_id} stops: {status.faulted}", "read its log")
    for each in members:
        if each.status is None and each.hosts and str(each.node) not in unreachable:
            if is_waiting(each.why):
                remedy = SEE_PLAN
            elif is_silent(each.why):
                remedy = IF_SILENT
            else:
                remedy = "start it, or repair the network from this machine to it"
            yield CheckResult("warning", "members", f"{each.text}: {each.why}", remedy)
    if moved := sorted({node for status in reported for node in status.moved}):
        yield CheckResult(
            "warning", "members", f"the addresses of {_listed(moved)} come only from --moved", SEE_PLAN
        )
    if len(known.members) in (2, 4):
        found = f"{len(known.members)} vote, and survive no more failures than {len(known.members) - 1} would"
        yield CheckResult("warning", "members", found, ADD_ONE)
    lists = {status.members for status in reported}
    if len(lists) > 1:
        found = f"their lists differ: {' and '.join(sorted(_listed(each) for each in lists))}"
        yield CheckResult("warning", "members", found, "wait for the slower ones, then check again")


def _second_cluster(known: Status, probes: Sequence[Probe]) -> Finding | None:
    """Return a finding if the members of this name report more than one cluster identity, or if two
    processes run as one member, as they do on copies of its directory."""
    found: dict[str, list[str]] = {}
    for each in probes:
        if (status := each.status) and status.cluster_identity and status.cluster_id == known.cluster_id:
            found.setdefault(status.cluster_identity, []).append(f"{status.node_id} at {each.address}")
    clusters = "; ".join(f"{identity} has member {', '.join(nodes)}" for identity, nodes in found.items())
    summary = f"{len(found)} clusters have the name {known.cluster_id!r}: {clusters}"
    return SECOND_CLUSTER.found(summary) if len(found) > 1 else _copied_cluster(known, probes)


def _copied_cluster(known: Status, probes: Sequence[Probe]) -> Finding | None:
    """Find a member that answers twice, from clusters without a common address. One process that
    is reached under two names always gives the same addresses."""
    alike = [(each.address, each.status) for each in probes if each.status]
    for (here, one), (there, other) in combinations(alike, 2):
        is_twice = (one.node_id, one.cluster_identity) == (other.node_id, other.cluster_identity)
        if is_twice and one.cluster_identity and not {*one.addresses} & {*other.addresses}:
            return SECOND_CLUSTER.found(
                f"member {one.node_id} of cluster {known.cluster_id!r} runs both at {here} and at {there}, so "
                "its data directory was copied"
            )
    return None


def _strangers(known: Status, further: Sequence[Probe]) -> Iterator[CheckResult]:
    """Check the addresses that are not in the list of members."""
    for each in further:
        status = each.status
        if status is None:
            yield CheckResult("warning", "members", f"{each.address}: {each.why}", "correct --address")
        elif status.cluster_id != known.cluster_id:
            found = f"{each.address} belongs to cluster {status.cluster_id!r}, not to {known.cluster_id!r}"
            yield CheckResult("error", "members", found, "correct --address")
        elif status.node_id not in dict(known.addresses):
            found = (
                f"node {status.node_id} at {each.address} is not among the members {_listed(known.members)}"
            )
            remedy = f"if it waits to join, run `quorker member add {status.node_id}={each.address}`; otherwise stop it"
            yield CheckResult("warning", "members", found, remedy)


def _lost_commits(members: Sequence[Probe]) -> Iterator[CheckResult]:
    """Find members that have committed entries which the leader lacks. That happens if an old copy
    of a directory was started without --rejoin, and has voted.

    The leader's last entry is of its own term. A member whose entries are all of earlier terms
    cannot have committed that index, whenever the two statuses were taken.
    """
    statuses = [each.status for each in members if each.status is not None]
    for leader in (each for each in statuses if each.role == "leader" and each.last_term == each.term):
        for each in statuses:
            if (
                0 < each.last_term < leader.term
                and each.term <= leader.term
                and each.commit_index >= leader.last_index
            ):
                found = f"member {each.node_id} has committed entries that the leader, member {leader.node_id}, lacks"
                yield CheckResult("error", "members", found, f"stop member {each.node_id}. {SAVE_ONLY_COPY}")


def _listed(nodes: Iterable[int]) -> str:
    return ", ".join(map(str, nodes))


def _names(known: Status, members: Sequence[Probe], is_kubernetes: bool) -> Iterator[CheckResult]:
    reached = (known.node_id, *known.connected) if known.connected else ()
    for each in members:
        correct = f"correct it with `quorker member update {each.node}=HOST:PORT`"
        if each.status is None and not each.hosts and each.node in reached:
            # The address works for the members, so changing it would cut this member off.
            remedy = "the other members reach it, so run this command on a machine that knows their names"
            yield CheckResult("warning", "names", f"{each.text}: {each.why}", remedy)
        elif each.status is None and not each.hosts:
            yield CheckResult("error", "names", f"{each.text}: {each.why}", correct)
        elif each.status is not None and each.status.node_id != each.node:
            found = f"member {each.status.node_id} answers for {each.text}"
            yield CheckResult("error", "names", found, correct)
        elif is_kubernetes and each.hosts and each.hosts[0] == each.address.rpartition(":")[0].strip("[]"):
            found = f"member {each.text} has an IP address, which changes with its pod"
            yield CheckResult(
                "warning", "names", found, "listen on the name that the headless Service gives the pod"
            )


def _versions(reported: Mapping[int, Status]) -> Iterator[CheckResult]:
    levels = {node: str(status.state_machine) for node, status in reported.items()}
    versions = {node: status.version for node, status in reported.items()}
    if len(set(levels.values())) > 1:
        remedy = "wait a moment; if they still differ, `quorker upgrade status` says why"
        yield CheckResult("error", "versions", f"the levels differ: {_by_value(levels)}", remedy)
    if len(set(versions.values())) > 1:
        yield CheckResult("warning", "versions", _by_value(versions), "upgrade the others too")


def _by_value(values: Mapping[int, str]) -> str:
    """Group members by value, as in `0.1.0 at 1; 0.2.0 at 2, 3`."""
    nodes_of: dict[str, list[int]] = {}
    for node, value in values.items():
        nodes_of.setdefault(value, []).append(node)
    return "; ".join(f"{value} at {_listed(nodes_of[value])}" for value in sorted(nodes_of))


def _clocks(ahead_ms: Mapping[int, float]) -> CheckResult:
    first, last = (pick(ahead_ms, key=lambda node: ahead_ms[node]) for pick in (max, min))
    apart = (ahead_ms[first] - ahead_ms[last]) / 1000
    text = f"member {first} is {apart:.2f} s ahead of member {last}"
    if apart >= CLOCKS_APART_SECONDS:
        # The clock of this machine decides between two equally large groups.
        usual_ms = median([*ahead_ms.values(), *([] if len(ahead_ms) % 2 else [0.0])])
        odd = max((first, last), key=lambda node: abs(ahead_ms[node] - usual_ms))
        text += f", and member {odd} is the furthest from the other clocks"
    return judged(
        "clocks",
        text,
        apart,
        CLOCKS_APART_SECONDS,
        5,
        "synchronize them with NTP, because schedules follow the leader's",
    )


def _settings(members: Sequence[Probe]) -> Iterator[CheckResult]:
    reported = {
        each.node: dict(each.status.settings) for each in members if each.status and each.status.settings
    }
    for name in dict.fromkeys(name for settings in reported.values() for name in settings):
        values = {node: settings.get(name, "unknown") for node, settings in reported.items()}
        if len(set(values.values())) > 1:
            found = f"{name} differs: {_by_value(values)}"
            yield CheckResult("warning", "settings", found, "start all members with the same settings")
    for each in members:
        guard = reported.get(each.node, {}).get("authentication", "")
        hosts = [ip_address(host.partition("%")[0]) for host in each.hosts]
        if guard == "none" and not all(host.is_loopback for host in hosts):
            found = f"anyone who reaches member {each.text} can run jobs"
            remedy = "use --secret-file or TLS instead of --insecure-no-auth"
            yield CheckResult("error", "settings", found, remedy)
        elif guard == "a secret" and any(host.is_global for host in hosts):
            found = f"member {each.text} has a public address, and a secret does not encrypt"
            yield CheckResult(
                "warning", "settings", found, "use TLS: --tls-certificate, --tls-key, --tls-authority"
            )
