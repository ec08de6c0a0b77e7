"""Says which rare situations a campaign over some profiles must reach."""

from collections.abc import Callable, Container, Iterable, Mapping
from typing import Final

from quorker_sim.cluster.cases import coverage
from quorker_sim.cluster.cases.lease_situations import OF_LEASES
from quorker_sim.cluster.generators.cases import Profile
from quorker_sim.workloads.profiles import PROFILES
from quorker_sim.world.randomness import MILLION

SITUATION_GROUPS: Final[tuple[tuple[Mapping[str, str], Callable[[Profile], bool]], ...]] = (
    (coverage.ANYWHERE, lambda _: True),
    (coverage.WITHOUT_JOBS, lambda profile: not profile.jobs),
    (coverage.WITH_JOBS, lambda profile: profile.jobs),
    (coverage.WITH_STEPS, lambda profile: profile.durable_ppm > 0),
    (coverage.IN_BURSTS, lambda profile: profile.bursts),
    (coverage.ALL_AT_ONCE, lambda profile: profile.mixed),
    (coverage.AIMED_AT, lambda profile: profile.aimed_ops_max > 0),
    (coverage.DRAWN, lambda profile: profile.drawn_ops_max > 0),
    (coverage.WITH_CHURN, lambda profile: profile.churn_ppm > 0),
    (coverage.WITH_NEW_MEMBERS, lambda profile: profile.jobs and profile.churn_ppm == MILLION),
    (coverage.WITHOUT_CHURN, lambda profile: profile.churn_ppm < MILLION),
    (coverage.WITH_DAMAGE, lambda profile: profile.damage_max > 0),
    (coverage.ON_FILES, lambda profile: profile.files_ppm == MILLION),
    (coverage.WITH_UPGRADES, lambda profile: profile.upgrades),
)
"""Pairs each group of situations with a function that says whether a profile can reach the
group."""


def wanted_of(profiles: Iterable[str]) -> dict[str, str]:
    """Return the rare situations that a campaign over these profiles must reach, each with its
    description."""
    named = [PROFILES[name] for name in profiles]
    chosen = [each for each in named if not (each.real or each.store_alone)]
    wanted = dict(OF_LEASES) if any(each.trials for each in named) else {}
    if any(each.disk_trials for each in named):
        wanted |= coverage.OF_DISKS
    if any(each.wait_trials for each in named):
        wanted |= coverage.OF_WAITS
    for group, is_possible in SITUATION_GROUPS:
        if any(map(is_possible, chosen)):
            wanted |= group
    return wanted


def never_seen(profiles: Iterable[str], seen: Container[str]) -> dict[str, str]:
    """Return the situations that a campaign over these profiles should have reached and did not."""
    return {name: text for name, text in wanted_of(profiles).items() if name not in seen}
