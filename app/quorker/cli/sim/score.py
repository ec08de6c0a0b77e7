"""`quorker sim score` and `quorker sim lines` measure the simulator: the share of generated bugs
that ordinary runs find, and the share of the code that they execute."""

from __future__ import annotations

from collections import Counter
from dataclasses import asdict
from typing import Annotated, Final

from quorker.cli.output import print_fields, print_json
from quorker.cli.sim.fuzz import FuzzOptions
from quorker.cli.sim.runs import Output
from quorker.cli.values import option
from quorker_core.errors import EXIT_OK, EXIT_REFUSED, InvalidInput
from quorker_sim.score import mutations
from quorker_sim.score.lines import GOALS, measure_lines
from quorker_sim.score.measure import RAFT_RUNS, measure
from quorker_sim.score.verdicts import MutantVerdict, Result, shares

PROFILES: Final = "short,churn,damage,files,jobs,aimed,everything,features,tenants,steps,upgrades,real"
PROFILES_OF_LINES: Final = f"product,workflows,history,{PROFILES}"


def score(
    *,
    sample: Annotated[int, option("How many mutants to try.")] = 250,
    sample_seed: Annotated[int, option("Seed that selects the mutants.")] = 0,
    only: Annotated[str, option("Beginnings of mutant names, such as raft/,session.py:120:")] = "",
    profile: Annotated[str, option("Profiles, separated by commas.")] = PROFILES,
    seeds: Annotated[int, option(f"Seeds of each profile; {RAFT_RUNS} times more without a job store.")] = 6,
    runs: Annotated[int, option(f"Runs for each mutant; {RAFT_RUNS} without a job store count as one.")] = 6,
    jobs: Annotated[int, option("Number of processes. 0: one for each core.")] = 0,
    output: Output = "table",
) -> int:
    """Generate bugs in the core, and measure the share that ordinary runs find.

    Each mutant drops a condition, drops a statement or moves a bound. No file is changed.
    """
    plan = FuzzOptions(seeds=seeds, profile=profile, jobs=jobs).plan()
    for name, value in (("--sample", sample), ("--runs", runs)):
        if value < 1:
            raise InvalidInput(f"{name} is {value}: give at least 1")
    prefixes = tuple(only.split(","))
    generated = mutations.generate(prefixes)
    for prefix in prefixes:
        if not any(each.name.startswith(prefix) for each in generated):
            raise InvalidInput(
                f"--only {prefix!r} matches no mutant: give a path in the core, such as raft/log.py"
            )
    results: list[Result] = []
    for result in measure(
        mutations.sample(generated, sample, sample_seed), plan.profiles, seeds, runs, plan.jobs
    ):
        results.append(result)
        if output == "table":
            mutant, detail = result.mutation, result.detail and f" ({result.detail})"
            print(
                f"{result.verdict}: {mutant.name} in {mutant.function}: {mutant.change}{detail}", flush=True
            )
    _print_summary(len(generated), results, output)
    return EXIT_OK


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


def lines(
    *,
    profile: Annotated[str, option("Profiles, separated by commas.")] = PROFILES_OF_LINES,
    seeds: Annotated[int, option(f"Seeds of each profile; {RAFT_RUNS} times more without a job store.")] = 10,
    missed: Annotated[bool, option("Also list the lines that no run executes.", negative="")] = False,
    jobs: Annotated[int, option("Number of processes. 0: one for each core.")] = 0,
    output: Output = "table",
) -> int:
    """Measure the share of the lines in functions that simulated runs execute.

    The exit code is 1 if the core, the durable jobs or the transport miss their goal.
    """
    plan = FuzzOptions(seeds=seeds, profile=profile, jobs=jobs).plan()
    measured = measure_lines(plan.profiles, seeds, plan.jobs)
    if output != "table":
        print_json(
            [{**asdict(each), "percent": each.percent, "goal": GOALS[each.package]} for each in measured],
            output,
        )
    for each in measured if output == "table" else ():
        counts = f"{each.executed:,} of {each.statements:,} lines"
        print(f"{each.package}: {each.percent:.1f} % ({counts}; the goal is {GOALS[each.package]} %)")
        for file, numbers in each.missed.items() if missed else ():
            print(f"  {file}: {', '.join(map(str, numbers))}")
    return EXIT_OK if all(each.percent >= GOALS[each.package] for each in measured) else EXIT_REFUSED
