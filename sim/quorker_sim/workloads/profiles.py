"""Lists the profiles of quorker's own campaigns, and expands a seed of each into its case."""

from dataclasses import replace
from typing import Any, Final

from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.operations import UseOp
from quorker_sim.cluster.cases.subjects import JobsOnStack
from quorker_sim.cluster.generators import on_stack
from quorker_sim.cluster.generators.cases import (
    Profile,
    drafted,
    jobs_case,
    plain_jobs_case,
    plain_raft_case,
    raft_case,
    stack_case,
    stream_of,
)
from quorker_sim.workloads.an_app import cases as application
from quorker_sim.workloads.store_alone.cases import store_case
from quorker_sim.workloads.trials import disks as disk_trials
from quorker_sim.workloads.trials import leases as lease_trials
from quorker_sim.workloads.trials import waits as wait_trials
from quorker_sim.world.randomness import MILLION, Stream

SHORT: Final = Profile("short", (3, 3, 3, 3, 5, 2, 1), (300, 900), 16, 40, 200_000, steady_ppm=30_000)
CHURN: Final = Profile("churn", (3, 3, 4, 2, 1, 5), (300, 900), 16, 40, MILLION)
LONG: Final = Profile("long", (3, 5, 5, 4, 7), (3_000, 12_000), 80, 300, 400_000, steady_ppm=300_000)
JOBS: Final = Profile(
    "jobs",
    (3, 3, 3, 3, 3, 1, 1, 5),
    (800, 1_700),
    16,
    30,
    50_000,
    jobs=True,
    steady_ppm=10_000,
    slower=4,
    bursts=True,
)
LONG_JOBS: Final = Profile(
    "long-jobs", (3, 3, 3, 1, 5), (1_500, 4_000), 20, 60, 50_000, jobs=True, slower=3, drawn_as="jobs"
)
JOBS_CHURN: Final = Profile(
    "jobs-churn", (3, 3, 2, 1, 5), (1_500, 4_000), 20, 60, MILLION, jobs=True, slower=3
)
DAMAGE: Final = Profile("damage", (3, 3, 3, 5), (400, 1_200), 12, 40, 0, damage_max=8)
DAMAGED_JOBS: Final = replace(
    JOBS_CHURN, name="damaged-jobs", sizes=(3, 3, 5), faults_max=12, churn_ppm=0, damage_max=6
)
EVERYTHING: Final = replace(
    JOBS_CHURN,
    name="everything",
    sizes=(3, 3, 5),
    chaos_ms=(2_000, 4_000),
    faults_max=12,
    mixed=True,
    tenant_ops_max=2,
    aimed_ops_max=3,
    drawn_ops_max=24,
    durable_ppm=300_000,
)
FEATURES: Final = replace(
    JOBS,
    name="features",
    sizes=(1, 1, 3),
    faults_max=6,
    ops_max=8,
    bursts=False,
    drawn_ops_max=48,
    durable_ppm=500_000,
)
"""Nearly all operations of these runs are jobs with random options, or random commands."""
TENANTS: Final = replace(
    JOBS, name="tenants", faults_max=8, bursts=False, tenant_ops_max=9, drawn_ops_max=9, durable_ppm=250_000
)
AIMED: Final = replace(
    JOBS,
    name="aimed",
    sizes=(1, 1, 1, 3),
    faults_max=4,
    ops_max=60,
    mixed=True,
    tenant_ops_max=3,
    aimed_ops_max=10,
    drawn_ops_max=9,
    durable_ppm=250_000,
)
"""Most of these runs have one member, so that their time is spent on testing the rules of the job
store."""
PACED: Final = Profile("paced", (3,), (20_000, 60_000), 24, 160, 200_000, slower=8)
"""These runs have the timeouts of a real cluster."""
FILES: Final = Profile("files", (3, 3, 3, 5, 2, 1), (300, 900), 16, 40, 150_000, files_ppm=MILLION)
UPGRADES: Final = Profile(
    "upgrades",
    (3, 3, 3, 5, 2, 1),
    (800, 2_000),
    12,
    40,
    200_000,
    jobs=True,
    slower=2,
    upgrades=True,
    drawn_ops_max=9,
)
REAL: Final = Profile("real", (*10 * (3,), 1, 1, 5), (1_800, 3_000), 7, 20, 400_000, jobs=True, real=True)
LEASES: Final = replace(REAL, name="leases", sizes=(1,), churn_ppm=0, trials=True)
DISKS: Final = replace(REAL, name="disks", sizes=(3, 1), churn_ppm=0, disk_trials=True)
WAITS: Final = replace(REAL, name="waits", sizes=(3, 1), churn_ppm=0, wait_trials=True)
PRODUCT: Final = replace(
    REAL,
    name="product",
    sizes=(3, 3, 3, 1),
    chaos_ms=(2_400, 3_600),
    ops_max=36,
    churn_ppm=0,  # `application.drawn` decides this itself
    actions=application.EVERYTHING,
)
WORKFLOWS: Final = replace(
    PRODUCT, name="workflows", sizes=(1, 1, 3), ops_max=24, actions=application.WORKFLOWS
)
STEPS: Final = replace(WORKFLOWS, name="steps", sizes=(1,), actions=application.STEPS)
"""These runs have one member, so that their time is spent on running the code of durable tasks."""
HISTORY: Final = replace(PRODUCT, name="history", sizes=(3,), actions=application.HISTORY)
API: Final = replace(
    PRODUCT, name="api", sizes=(1, 1, 1, 3), faults_max=4, ops_max=20, actions=application.API
)
STORE: Final = Profile("store", (1,), (0, 0), 0, 220, 0, store_alone=True)
PROFILES: Final = {
    profile.name: profile
    for profile in (
        SHORT,
        CHURN,
        LONG,
        JOBS,
        LONG_JOBS,
        JOBS_CHURN,
        DAMAGE,
        DAMAGED_JOBS,
        EVERYTHING,
        FEATURES,
        TENANTS,
        AIMED,
        STEPS,
        PACED,
        FILES,
        UPGRADES,
        REAL,
        LEASES,
        DISKS,
        WAITS,
        PRODUCT,
        WORKFLOWS,
        HISTORY,
        API,
        STORE,
    )
}
SMALL_OF: Final = 5  # Of this many runs of an App, one is large.
FAILED_OF: Final = 6  # Of this many runs with a history, one fills disks beside failed jobs.


def expand(seed: int, profile: Profile = SHORT) -> Case:
    """Return the case that this seed generates under `profile`."""
    if profile.store_alone:
        return store_case(seed, profile.ops_max)
    if profile.disk_trials:
        return disk_trials.trial(seed)
    if profile.wait_trials:
        return wait_trials.trial(seed)
    if profile.trials:
        return lease_trials.trial(expand_plain(seed, profile))
    if profile.real:
        return _focused(seed, profile)
    return (jobs_case if profile.jobs else raft_case)(seed, profile)


def _focused(seed: int, profile: Profile) -> Case[JobsOnStack]:
    """Return a case of the stack engine. With an App, most are small and have a focus."""
    draw = Stream(seed, "focus", profile.name)
    case = expand_plain(seed, profile)
    if any(op.action == "fill" for op in case.subject.ops_of(UseOp)):
        return case
    if profile.actions == application.HISTORY and not Stream(seed, "with failed jobs").below(FAILED_OF):
        return application.with_failed_jobs(seed)
    if profile.actions and draw.below(SMALL_OF):
        sizes = profile.sizes if profile.actions == application.HISTORY else (1, 1, *profile.sizes[-2:])
        small = replace(profile, sizes=sizes, chaos_ms=(1_600, 2_200), faults_max=2, ops_max=8)
        case = application.with_two_actions(draw, expand_plain(seed, small))
    return on_stack.with_troubled_clients(draw, case)


def expand_plain(seed: int, profile: Profile = SHORT) -> Case[Any]:
    """Return the case of this seed before random job options, commands, membership changes, low
    disks, settings and a focus are added. Mutants and tests that need one particular run
    start from here, so that a new option does not change the run."""
    if profile.actions:
        draft = drafted(stream_of(seed, profile), seed, profile)
        return application.drawn(draft, profile.actions, profile.faults_max, profile.ops_max)
    if profile.real:
        return stack_case(seed, profile)
    return (plain_jobs_case if profile.jobs else plain_raft_case)(seed, profile)
