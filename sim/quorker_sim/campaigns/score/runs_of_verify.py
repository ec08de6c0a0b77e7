"""Lists the runs of `quorker sim verify`, so that the campaign `score` can try mutants on them."""

from collections import defaultdict

from quorker_sim.campaigns.score.measure import Runs
from quorker_sim.verification.guarantees.schedule import Schedule
from quorker_sim.verification.guarantees.sources import source_named
from quorker_sim.verification.guarantees.table import GUARANTEES


def runs_of_verify() -> list[Runs]:
    """Return the runs of the default command. They lack the further seeds that it adds for a
    guarantee that was not exercised."""
    seeds = defaultdict[str, list[int]](list)
    for chunk in Schedule([*GUARANTEES.values()], 0).chunks(GUARANTEES, is_endless=False):
        seeds[chunk.profile] += range(chunk.first, chunk.first + chunk.count)
    return [Runs(name, source_named(name).case, each) for name, each in seeds.items()]
