"""Checks the turns of tenants and the rules of limits in a large store.

    python bench/fairness.py [--jobs 1000000] [--names 100000]

It uses the job store alone. Exit code 1 if a small tenant waits behind a backlog of `--jobs`, if a
start costs over twice as much with `--names` tenants or keys as with 10, or if a rule for that many
keys is not applied in pieces. Filling the stores of the default sizes takes about five minutes of
CPU time and 3 GiB of memory.
"""

import gc
from collections.abc import Callable, Iterator
from dataclasses import replace
from itertools import islice
from statistics import median
from typing import Final

from growth import ROUNDS, Figures, compare, microseconds
from jobs_apply import BATCH, Feeder, completions
from rounds import parser_of

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.bounds import INT64_MAX, JOBS_PER_COMMAND_MAX
from quorker_core.jobs.tenants.handlers import SWEPT_MAX
from quorker_transport.memory_pauses import tune_gc

RulesOf = Callable[[str, int], c.StartOptions]
KINDS: Final[dict[str, RulesOf]] = {
    "no key": lambda tenant, _: c.StartOptions(tenant=tenant),
    "a shared rate": lambda tenant, _: c.StartOptions("api", 0, 1, 1, 10_000, tenant=tenant),
    "ordered keys": lambda tenant, key: c.StartOptions(f"{tenant}/{key}", tenant=tenant, ordered="hold"),
}


def filled(rules: Iterator[c.StartOptions]) -> Feeder:
    """Return a store without limits of size that has one waiting job for each item."""
    gc.unfreeze()
    gc.collect()  # frees the previous store
    feeder = Feeder(session_ttl_ms=600_000)
    gc.callbacks.remove(feeder.on_collection)  # It would keep the store alive.
    limits = replace(feeder.store.limits, max_jobs=INT64_MAX, max_state_bytes=INT64_MAX)
    feeder.feed([c.SetLimits(limits.values())])
    while some := tuple(c.NewJob("shop.send", start=each) for each in islice(rules, JOBS_PER_COMMAND_MAX)):
        feeder.feed([c.EnqueueJobs(some)])
        gc.freeze()  # The collector would visit the growing store again and again.
    return feeder


def small_tenant_is_next(kind: str, jobs: int) -> bool:
    feeder = filled(KINDS[kind]("large", number) for number in range(jobs))
    assert len(feeder.store.jobs) == jobs
    enqueue = c.EnqueueJobs((c.NewJob("shop.send", start=KINDS[kind]("small", 0)),))
    cost_ms = microseconds(lambda: feeder.feed([enqueue])) / 1000
    snapshot_ms = median(microseconds(feeder.store.snapshot) for _ in range(3)) / 1000
    first = feeder.feed([c.Subscribe((c.DEFAULT_QUEUE,), 1)])
    tenants = [each.tenant for each in first + feeder.feed(completions(first))]
    print(
        f"behind {jobs:,} jobs with {kind}: enqueued in {cost_ms:.1f} ms, then started {tenants}; "
        f"{feeder.store.state_bytes // jobs} bytes a job, a snapshot begins in {snapshot_ms:.0f} ms",
        flush=True,
    )
    return "small" in tenants


def starts(names: int, rules_of: Callable[[int], c.StartOptions]) -> Callable[[], Figures]:
    """Return a measurement of starts in a store whose jobs have this many tenants or keys."""
    slots, steps = 5, BATCH // 5
    feeder = filled(rules_of(number % names) for number in range(max(names, BATCH * (ROUNDS + 2))))
    held = feeder.feed([c.Subscribe((c.DEFAULT_QUEUE,), slots)])

    def work() -> None:
        for _ in range(steps):
            held[:] = feeder.feed(completions(held))
            assert len(held) == slots

    return lambda: {"complete and start": microseconds(work, slots * steps)}


def group_opens_in_pieces(keys: int) -> bool:
    feeder = filled(c.StartOptions(f"export/{number}", 1) for number in range(keys))
    started = feeder.feed([c.SetRule("limit", "export", paused=True), c.Subscribe((c.DEFAULT_QUEUE,), 10)])
    costs: list[float] = []
    while feeder.store.run_rules.sweeps:
        costs.append(microseconds(lambda: started.extend(feeder.feed([c.ReleaseDue()]))))
    resumed = feeder.feed([c.SetRule("limit", "export", paused=False)])
    print(
        f"pausing {keys:,} keys took {len(costs)} more entries of up to {max(costs, default=0) / 1000:.0f} ms; "
        f"{len(started)} jobs started meanwhile, and {len(resumed)} in the entry that resumed them"
    )
    return not started and len(resumed) == 10 and len(costs) >= keys // SWEPT_MAX - 1


def main() -> int:
    parser = parser_of(__doc__)
    parser.add_argument("--jobs", type=int, default=1_000_000)
    parser.add_argument("--names", type=int, default=100_000)
    given = parser.parse_args()
    tune_gc()
    spreads: dict[str, Callable[[int], c.StartOptions]] = {
        "tenants": lambda number: KINDS["no key"](f"t{number}", 0),
        "sharing": lambda number: KINDS["a shared rate"](f"t{number}", 0),
        "keys": lambda number: KINDS["ordered keys"]("t", number),
    }
    results = [
        compare(what, {names: starts(names, rules_of) for names in (10, given.names)})
        for what, rules_of in spreads.items()
    ]
    results.append(group_opens_in_pieces(given.names))
    results += [small_tenant_is_next(kind, given.jobs) for kind in KINDS]
    return 0 if all(results) else 1


if __name__ == "__main__":
    raise SystemExit(main())
