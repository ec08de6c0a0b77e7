"""The campaigns `score`, `decisions`, `lines` and `pairs` measure the simulator: the share of
generated bugs that ordinary runs find, the conditions and lines that they reach, and which pairs of
job features they test together."""

from collections import Counter
from collections.abc import Callable
from dataclasses import asdict
from functools import partial
from typing import Annotated, Final

from quorker.cli.output import print_fields, print_json, print_line, print_table
from quorker.cli.values import check_range, option
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, InvalidInput
from quorker_sim.campaigns.pairs import OCCASIONS, Pairs, possible_pairs
from quorker_sim.campaigns.score import mutations
from quorker_sim.campaigns.score.decisions import (
    FLOORS,
    JOB_STORE,
    STORE_RUNS,
    by_floor,
    conditions,
    reach_of,
    undecided,
)
from quorker_sim.campaigns.score.lines import GOALS, LineCoverage, measure_lines
from quorker_sim.campaigns.score.measure import RAFT_RUNS, measure, measure_on
from quorker_sim.campaigns.score.mutations import Mutation
from quorker_sim.campaigns.score.runs_of_verify import runs_of_verify
from quorker_sim.campaigns.score.verdicts import MutantVerdict, Result, shares
from quorker_sim.commands.fuzz import FuzzOptions
from quorker_sim.commands.replay import Output
from quorker_sim.scenario_files.replay_tokens import seed_line
from quorker_sim.workloads.profiles import FEATURES, PROFILES, expand

PROFILES_OF_SCORE: Final = (
    "short,churn,damage,files,jobs,aimed,everything,features,tenants,steps,upgrades,real,store"
)
PROFILES_OF_LINES: Final = f"product,workflows,history,api,{PROFILES_OF_SCORE}"

SHOWN_MAX: Final = 10
SEEDS_OF_SCORE: Final = 6
SEEDS_OF_FLOORS: Final = 10


def score(
    *,
    sample: Annotated[int, option("How many mutants to try.")] = 250,
    sample_seed: Annotated[int, option("Seed that selects the mutants.")] = 0,
    only: Annotated[
        str, option("Beginnings of mutant names, such as raft/,transport/,app/locks.py:90:")
    ] = "",
    profile: Annotated[str, option("Profiles, separated by commas.")] = PROFILES_OF_SCORE,
    seeds: Annotated[
        int, option(f"Seeds of each profile; {RAFT_RUNS} times more without a job store.")
    ] = SEEDS_OF_SCORE,
    verify: Annotated[
        bool, option("Use the runs of `quorker sim verify`, instead of --profile and --seeds.", negative="")
    ] = False,
    runs: Annotated[int, option(f"Runs for each mutant; {RAFT_RUNS} without a job store count as one.")] = 6,
    jobs: Annotated[int, option("Number of processes. 0: one for each core.")] = 0,
    output: Output = "table",
) -> int:
    """Generate bugs (mutants) in quorker, and measure the share that simulated runs find.

    Each mutant drops a condition, drops a statement or moves a bound. It lies in the core, or in
    code of the transport or the worker that the stack engine runs. No file is changed.

    The default of 250 mutants takes about 5 CPU minutes. A mutant that changed nothing is not
    necessarily harmless: the digest of a run covers the times of events, the outcomes of log
    entries and the answers of surveys, but not all state. The score does not include the unit
    tests, which also test this code.
    """
    plan = FuzzOptions(seeds=seeds, profile=profile, jobs=jobs).plan()
    check_range("--sample", sample, 1)
    check_range("--runs", runs, 1)
    if verify and (profile, seeds) != (PROFILES_OF_SCORE, SEEDS_OF_SCORE):
        raise InvalidInput("--verify has its own runs: leave out --profile and --seeds")
    generated = _selected(partial(mutations.generate, files=mutations.simulated_files()), only)
    chosen = mutations.sample(generated, sample, sample_seed)
    if verify:
        measured = measure_on(chosen, runs_of_verify(), runs, plan.jobs)
    else:
        measured = measure(chosen, plan.profiles, seeds, runs, plan.jobs)
    results: list[Result] = []
    for result in measured:
        results.append(result)
        if output == "table":
            mutant = result.mutation
            detail = result.detail and f" ({result.detail})"
            print(
                f"{result.verdict}: {mutant.name} in {mutant.function}: {mutant.change}{detail}", flush=True
            )
    _print_summary(len(generated), results, output)
    return EXIT_OK


def _selected(find: Callable[[tuple[str, ...]], list[Mutation]], only: str) -> list[Mutation]:
    """Return the mutants that `--only` names."""
    prefixes = tuple(only.split(","))
    found = find(prefixes)
    for prefix in prefixes:
        if not any(each.name.startswith(prefix) for each in found):
            raise InvalidInput(
                f"--only {prefix!r} matches no mutant: give the beginning of a path, such as raft/log.py"
            )
    return found


def _print_summary(generated: int, results: list[Result], output: Output) -> None:
    counts = Counter(each.verdict for each in results)
    verdicts = {each.value: counts[each] for each in MutantVerdict}
    if output == "table":
        print(f"\nTried {len(results):,} of {generated:,} mutants.")
        print_fields(verdicts)
        for which, share in shares(results).items():
            print(f"Detected among the mutants that {which}: {share}")
        return
    document = {
        "generated": generated,
        "verdicts": verdicts,
        "shares": {
            which: {**asdict(each), "interval": each.interval} for which, each in shares(results).items()
        },
        "mutants": [
            {**asdict(each.mutation), "verdict": each.verdict, "detail": each.detail} for each in results
        ],
    }
    print_json(document, output)


def decisions(
    *,
    only: Annotated[str, option("Beginnings of paths in the core, such as jobs/,session.py")] = "",
    profile: Annotated[str, option("Profiles, separated by commas.")] = PROFILES_OF_LINES,
    seeds: Annotated[
        int, option(f"Seeds of each profile; {RAFT_RUNS} times more for bare Raft, {STORE_RUNS} for store.")
    ] = SEEDS_OF_FLOORS,
    jobs: Annotated[int, option("Number of processes. 0: one for each core.")] = 0,
    output: Output = "table",
) -> int:
    """List the conditions of quorker_core that decide nothing in any simulated run.

    A bug in such a condition cannot show. The exit code is 1 if a part of the core is below its
    floor. With --only, other profiles or fewer seeds, only the floor of the job store applies.

    A condition decides when a run would go another way without it. Shorten the list by improving
    the general generators. The floor is 90 % of the job store's conditions, and
    campaigns/score/decisions.py has the floors of the other parts. The command takes about 20
    CPU minutes.
    """
    plan = FuzzOptions(seeds=seeds, profile=profile, jobs=jobs).plan()
    watched = _selected(conditions, only)
    missed = undecided(watched, plan.profiles, seeds, plan.jobs)
    parts = reach_of(watched, missed)
    is_whole = not only and profile == PROFILES_OF_LINES and seeds >= SEEDS_OF_FLOORS
    floors = FLOORS if is_whole else {JOB_STORE: FLOORS[JOB_STORE]}
    short = [each.part for each in by_floor(parts) if each.percent < floors.get(each.part, 0)]
    if output == "table":
        for each in missed:
            print_line(f"{each.name} in {each.function}: {each.change}")
        rows = [
            (
                each.part,
                each.conditions,
                each.decided,
                f"{each.percent:.1f} %",
                f"{floors.get(each.part, 0)} %",
            )
            for each in by_floor(parts)
        ]
        print_table(("part", "conditions", "decided", "share", "floor"), rows)
    else:
        document = {
            "parts": [{**asdict(each), "percent": each.percent} for each in parts],
            "undecided": [asdict(each) for each in missed],
            "below_floor": short,
        }
        print_json(document, output)
    return EXIT_REFUSED if short else EXIT_OK


def lines(
    *,
    profile: Annotated[str, option("Profiles, separated by commas.")] = PROFILES_OF_LINES,
    seeds: Annotated[int, option(f"Seeds of each profile; {RAFT_RUNS} times more without a job store.")] = 10,
    missed: Annotated[bool, option("Also list the lines that no run executes.", negative="")] = False,
    jobs: Annotated[int, option("Number of processes. 0: one for each core.")] = 0,
    output: Output = "table",
) -> int:
    """Measure the line coverage of simulated runs, counting only lines inside functions.

    The exit code is 1 if the core, the durable jobs or the transport miss their coverage goal.

    The goals are 90 % of the core, 85 % of `quorker.durable` and 75 % of the transport. The command
    takes about 5 CPU minutes.
    """
    plan = FuzzOptions(seeds=seeds, profile=profile, jobs=jobs).plan()
    measured = measure_lines(plan.profiles, seeds, plan.jobs)
    if output != "table":
        print_json(
            [{**asdict(each), "percent": each.percent, "goal": GOALS[each.package]} for each in measured],
            output,
        )
    else:
        _print_shares(measured, missed=missed)
    return EXIT_OK if all(each.percent >= GOALS[each.package] for each in measured) else EXIT_REFUSED


def pairs(
    *,
    seeds: Annotated[int, option("The most seeds of each profile.")] = 1000,
    start: Annotated[int, option("First seed.")] = 0,
    profile: Annotated[str, option("Profiles, separated by commas.")] = FEATURES.name,
    output: Output = "table",
) -> int:
    """Run seeds until every pair of job features has been used together, and report the pairs.

    Each pair must occur in one job, and in jobs that live through a snapshot, a restart and a
    change of leader. The exit code is 1 if a pair is missing, or if a run breaks a guarantee.
    """
    names = FuzzOptions(seeds=seeds, start=start, profile=profile).plan().profiles
    for name in names:
        if not PROFILES[name].jobs or PROFILES[name].real:
            raise InvalidInput(
                f"--profile {name!r} has no simulated clients of a job store: try {FEATURES.name}"
            )
    found = Pairs()
    runs = 0
    failures = list[str]()
    for seed, name in ((seed, name) for seed in range(start, start + seeds) for name in names):
        runs += 1
        if violation := found.run(expand(seed, PROFILES[name])).violation:
            failures.append(f"{violation.oracle}: {seed_line(seed, name)}")
        if not any(map(found.missing, OCCASIONS)):
            break
    missing = {occasion: found.missing(occasion) for occasion in OCCASIONS}
    if output == "table":
        _print_report(runs, missing, failures)
    else:
        print_json(
            {"runs": runs, "pairs": len(possible_pairs()), "missing": missing, "failures": failures}, output
        )
    return EXIT_REFUSED if failures or any(missing.values()) else EXIT_OK


def _print_report(runs: int, missing: dict[str, list[tuple[str, str]]], failures: list[str]) -> None:
    total = len(possible_pairs())
    print_line(f"Runs: {runs:,}. Pairs of features: {total:,}.")
    print_table(
        ("occasion", "met", "missing"),
        [(name, total - len(each), len(each)) for name, each in missing.items()],
    )
    for occasion, unmet in missing.items():
        for first, second in unmet[:SHOWN_MAX]:
            print_line(f"never {occasion}: {first} and {second}")
    for failure in failures:
        print_line(f"failed: {failure}")


def _print_shares(measured: list[LineCoverage], *, missed: bool) -> None:
    for each in measured:
        counts = f"{each.executed:,} of {each.statements:,} lines"
        print(f"{each.package}: {each.percent:.1f} % ({counts}; the goal is {GOALS[each.package]} %)")
        if missed:
            for file, numbers in each.missed.items():
                print(f"  {file}: {', '.join(map(str, numbers))}")
