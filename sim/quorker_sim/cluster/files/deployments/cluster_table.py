"""Reads the table `[cluster]`: the processes, their settings and their zones."""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime
from itertools import combinations, cycle, islice
from typing import Final

from quorker_core.timing import LEASE_SECONDS, TIMINGS, Profile, election_range_ms
from quorker_sim.cases.case import NODES_MAX, Case
from quorker_sim.cases.devices import DiskKnobs, NetworkKnobs
from quorker_sim.cases.fields import HOUR_MS
from quorker_sim.cases.units import is_list
from quorker_sim.cluster.cases.deployments.rules import rules_at_start
from quorker_sim.cluster.cases.deployments.safeguards import SAFEGUARDS
from quorker_sim.cluster.cases.deployments.task_calls import app_in
from quorker_sim.cluster.cases.deployments.values import Values, table_at
from quorker_sim.cluster.cases.deployments.vocabulary import CLUSTER, Key
from quorker_sim.cluster.cases.knobs import DeploymentKnobs, JobsKnobs, RoundTrip, TaskWork
from quorker_sim.cluster.cases.subjects import Deployment
from quorker_sim.cluster.cases.variants import with_jobs
from quorker_sim.world.process_ids import ProcessId, member_id
from quorker_sim.world.units import SECOND, US

WORKERS_MAX: Final = 15
ROUND_TRIP_MAX_NS: Final = 10 * SECOND
LOCAL_NETWORK: Final = NetworkKnobs(median_ns=250 * US)
FAST_DISK: Final = DiskKnobs("constant", 100 * US)  # `slow-disk` multiplies this time.
YEARS: Final = range(2024, 2100)
RECOVERY_NS: Final = 30 * SECOND


class ClusterTable:
    """Holds what `[cluster]` says. `case` has no faults or operations yet. `members` and `workers`
    name the processes, and `zones` has the zone of each process if the file has zones."""

    def __init__(self, given: object, where: str) -> None:
        self._values = values = Values(table_at(given, where), where, CLUSTER)
        members = values.number("members", 1, NODES_MAX)
        workers = values.number("workers", 0, WORKERS_MAX)
        profile: Profile = "fast" if values.word("profile", TIMINGS) == "fast" else "default"
        if values.flag("embedded") and workers > members:
            values.refuse("workers", f"embedded workers need as many members, and there are {members}")
        self.case = Case(
            Deployment(
                voters=members,
                election_ms=self._election_ms(profile),
                jobs=self._jobs(workers, profile),
                timing=profile,
                deployment=self._knobs(members),
            ),
            calm_ns=RECOVERY_NS,
            network=LOCAL_NETWORK,
            disk=FAST_DISK,
        )
        self.members = [*map(member_id, self.case.nodes)]
        *self.workers, self.client = self.case.subject.processes_of_clients
        self.zones = self._zones()

    def _knobs(self, members: int) -> DeploymentKnobs:
        values = self._values
        knobs = DeploymentKnobs(
            values.number("leader", 1, members),
            without=values.words("without", SAFEGUARDS),
            until_ms=values.ms("until", 1) if "until" in values else 0,
        )
        if "app" not in values:
            for key in (each for each in ("work", "clock", "tenants", "limits") if each in values):
                values.refuse(key, 'needs an App; add app = "tasks:app"')
            return knobs
        app = app_in(values)
        where = f"{values.where}.work"
        if not isinstance(values.given.get("work", {}), dict):
            values.refuse("work", 'must give the time for each task, as { pay = "2s" }')
        table = table_at(values.given.get("work", {}), where)
        times = Values(table, where, dict.fromkeys(table, Key(None, "")))
        work = tuple(TaskWork(task, times.ms(task)) for task in table)
        rules = tuple(rule.encoded() for rule in rules_at_start(values))
        return replace(knobs, app=app, work=work, clock_wt=self._clock_wt(), rules=rules)

    def _clock_wt(self) -> int:
        with suppress(ValueError):
            instant = datetime.fromisoformat(str(self._values["clock"]))
            if instant.tzinfo and instant.astimezone(UTC).year in YEARS:
                return round(instant.timestamp() * 1000)
        return self._values.refuse(
            "clock",
            f'must be a time with a zone in the years {YEARS[0]} to {YEARS[-1]}, such as "2030-01-01T08:59:50Z"',
        )

    def add_worker(self, line: Values, zone: str | None) -> ProcessId:
        """Return the name of one more worker. The client keeps the last number."""
        if self._values.flag("embedded"):
            line.refuse("kind", "needs workers with processes of their own; leave `embedded` out")
        if len(self.workers) == WORKERS_MAX:
            line.refuse("kind", f"would add worker {WORKERS_MAX + 1}, and a file may have {WORKERS_MAX}")
        self.case = with_jobs(self.case, clients=len(self.workers) + 2)
        *self.workers, self.client = self.case.subject.processes_of_clients
        if zone:
            self.zones |= {self.client: self.zones[self.workers[-1]], self.workers[-1]: zone}
        return self.workers[-1]

    def _election_ms(self, profile: Profile) -> int:
        if "election_timeout" not in self._values:
            return TIMINGS[profile].election_ms
        return self._values.ms(
            "election_timeout", *election_range_ms(profile), f", with the profile {profile}"
        )

    def _jobs(self, workers: int, profile: Profile) -> JobsKnobs:
        values = self._values
        is_embedded = self._values.flag("embedded")
        has_profiles_lease = is_embedded and "lease" not in values
        return JobsKnobs(
            clients=workers + 1,
            colocated=workers if is_embedded else 0,
            visitors=1,
            ttl_ms=TIMINGS[profile].session_ttl_ms
            if has_profiles_lease
            else values.ms("lease", LEASE_SECONDS[0] * 1000),
            slots=values.number("slots", 1, 1_024),
            work_ms=0,
            reliable=True,
            invisibility_ms=values.ms("fetch_lease", 1_000, 24 * HOUR_MS),
            max_lost_deliveries=values.number("max_lost", 1, 1_000),
            timing=profile,
            grace_ms=values.ms("shutdown_timeout"),
        )

    # ------------------------------------------------------------------ zones

    def _zones(self) -> dict[str, str]:
        values = self._values
        if "zones" not in values:
            if "worker_zones" in values:
                values.refuse("worker_zones", "needs `zones`, which has the zone of each member")
            return {}
        of_members = self._zones_at("zones", len(self.members), "members")
        of_workers = [*islice(cycle(of_members), len(self.workers))]
        if "worker_zones" in values:
            if values.flag("embedded"):
                values.refuse("worker_zones", "has no effect, because embedded workers are inside members")
            of_workers = self._zones_at("worker_zones", len(self.workers), "workers")
        names = [*self.members, *self.workers, self.client]
        zones = [*of_members, *of_workers, of_members[0]]
        return dict(zip(names, zones, strict=True))

    def _zones_at(self, key: str, count: int, what: str) -> list[ProcessId]:
        zones = self._values[key]
        if (
            not is_list(zones)
            or len(zones) != count
            or not all(isinstance(each, str) and each for each in zones)
        ):
            self._values.refuse(key, f"must be a list with the name of a zone for each of the {count} {what}")
        if reserved := {"all", "members", "clients"}.intersection(zones):
            self._values.refuse(key, f"has the name {min(reserved)!r}, which `from` needs; choose another")
        return zones

    def round_trips(self, names: list[ProcessId]) -> Iterator[RoundTrip]:
        """Yield the latency of each pair of these processes that has one."""
        zones = self.zones or dict(zip(names, names, strict=True))
        times = self._between_zones({*zones.values()})
        for one, other in combinations(names, 2):
            if time_ns := times.get(frozenset({zones[one], zones[other]})):
                yield RoundTrip(one, other, time_ns)

    def _between_zones(self, zones: set[str]) -> Mapping[frozenset[str], int]:
        values = self._values
        pairs = [*map(frozenset, combinations(sorted(zones), 2))]
        if "round_trip" in values and not pairs:
            values.refuse("round_trip", "has no effect, because there is only one zone; leave `zones` out")
        if not isinstance(values["round_trip"], dict):
            return dict.fromkeys(pairs, values.ns("round_trip", 0, ROUND_TRIP_MAX_NS))
        if not self.zones:
            values.refuse("round_trip", 'names zones; add `zones`, or write one time, such as "30ms"')
        where = f"{values.where}.round_trip"
        keys = dict.fromkeys(sorted(zones), Key(None, ""))
        times: dict[frozenset[str], int] = {}
        for one, row in Values(table_at(values["round_trip"], where), where, keys).given.items():
            others = Values(table_at(row, f"{where}.{one}"), f"{where}.{one}", keys)
            for other in others.given:
                if other == one or frozenset({one, other}) in times:
                    others.refuse(other, "must be the only time for a pair of two zones")
                times[frozenset({one, other})] = others.ns(other, 0, ROUND_TRIP_MAX_NS)
        for pair in pairs:
            if pair not in times:
                values.refuse(
                    "round_trip", f'lacks a pair; add {".".join(sorted(pair))} = "30ms", with its time'
                )
        return times
