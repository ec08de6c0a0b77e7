"""Orders the runs of `quorker sim verify`, so that it can stop at any time with the best result.

Each guarantee has a *first source*, which is aimed at its production code. These sources begin, and
take turns until their guarantees have been exercised.

The other runs come in rounds. A round has the first sources, the other aimed cases, the profiles
and then the scenarios, with the cheapest of each kind first. Every source has a share of a round's
CPU time. A source whose run costs more than its share saves that time for a later round, but each
main profile and each scenario runs in the first one. After `ROUNDS` rounds, each source that has
not run yet gets one run, and each guarantee that has not been exercised yet gets further seeds.

The costs come from `costs.toml` and not from a clock, so the rounds are the same on every machine.
"""

import math
import tomllib
from collections import Counter
from collections.abc import Container, Iterator, Sequence
from itertools import count
from pathlib import Path
from typing import Final

from quorker_sim.verification.guarantees.seed_campaign import Chunk
from quorker_sim.verification.guarantees.sources import Source, SourceKind, first_source, sources_of
from quorker_sim.verification.guarantees.table import Guarantee

COSTS: Final = Path(__file__).with_name("costs.toml")
UNMEASURED_MS: Final = 1_000
ROUNDS: Final = 6
ROUND_MS: Final = {SourceKind.CASE: 6_000, SourceKind.PROFILE: 12_000, SourceKind.SCENARIO: 1_000}
FIRST_SOURCES_MS: Final = 5_000  # The first sources share this further time in each round.
OPENING_MS: Final = 30_000  # the most time for a first source before the rounds; C1 is seldom exercised
MAIN_WEIGHT: Final = 12  # A guarantee's main profile gets this many times the share of another.
UNTESTED_MS: Final = 120_000  # the most further time for a guarantee that was not exercised
CHUNK_MS: Final = 2_000  # Longer chunks would leave processes idle at the end.
# Many aimed cases are variants of a profile, and would repeat its runs if they had the same seeds.
CASES_OFFSET: Final = 1_000_000


class Schedule:
    """Plans the runs for these guarantees, with seeds from `first` on."""

    def __init__(self, guarantees: Sequence[Guarantee], first: int) -> None:
        self._guarantees = guarantees
        self._first = first
        self._costs: dict[str, int] = tomllib.loads(COSTS.read_text(encoding="utf-8"))
        self._planned = Counter[str]()
        self._first_sources = {each.name: first_source(each) for each in guarantees if each.mutant}
        self.sources = sorted(sources_of(guarantees), key=self._position)

    def chunks(self, tested: Container[str], *, is_endless: bool) -> Iterator[Chunk]:
        """Yield the chunks until each source has run, or without an end. While they run, `tested`
        must get the name of each guarantee that was exercised."""
        yield from self._until_at_stake(tested, OPENING_MS)
        rates = self._runs_per_round()
        main = {profile for each in self._guarantees for profile in each.mainly}
        round_numbers = count(1) if is_endless and self.sources else range(1, ROUNDS + 1)
        for rounds in round_numbers:
            for source in self.sources:
                must_run = source.name in main or source.kind is SourceKind.SCENARIO
                runs_min = 1 if must_run else 0
                yield from self._up_to(source, max(int(rounds * rates[source.name]), runs_min))
            if rounds == ROUNDS:
                for source in self.sources:
                    yield from self._up_to(source, source.runs_min)
                yield from self._until_at_stake(tested, UNTESTED_MS)

    def _until_at_stake(self, tested: Container[str], limit_ms: int) -> Iterator[Chunk]:
        """Yield single runs of the first sources of untested guarantees. Those get equal time."""
        spent_ms = Counter[str]()
        while waiting := [
            source
            for name, source in self._first_sources.items()
            if name not in tested and spent_ms[source.name] < limit_ms
        ]:
            source = min(waiting, key=lambda each: spent_ms[each.name] + self._cost_ms(each))
            spent_ms[source.name] += self._cost_ms(source)
            yield from self._up_to(source, self._planned[source.name] + 1)

    def _position(self, source: Source) -> tuple[bool, int, int]:
        is_first = source in self._first_sources.values()
        return not is_first, [*ROUND_MS].index(source.kind), self._cost_ms(source)

    @property
    def next_first(self) -> int:
        """Return the first seed with which no run of a profile or aimed case would be repeated."""
        return self._first + max(self._planned.values(), default=0)

    def _up_to(self, source: Source, runs: int) -> Iterator[Chunk]:
        """Yield the chunks after which a source has had this many runs in all."""
        first = self._first + (CASES_OFFSET if source.kind is SourceKind.CASE else 0)
        seeds = (source.seeds or range(first, first + runs))[self._planned[source.name] : runs]
        self._planned[source.name] += len(seeds)
        size = max(1, CHUNK_MS // self._cost_ms(source))
        for start in seeds[::size]:
            yield Chunk(source.name, start, min(size, seeds.stop - start))

    def _runs_per_round(self) -> dict[str, float]:
        rates: dict[str, float] = {}
        for kind, round_ms in ROUND_MS.items():
            weighted = [(each, self._weight(each)) for each in self.sources if each.kind is kind]
            total = sum(weight for _, weight in weighted)
            rates |= {each.name: round_ms * weight / total / self._cost_ms(each) for each, weight in weighted}
        for source in self._first_sources.values():
            rates[source.name] += FIRST_SOURCES_MS / len(self._first_sources) / self._cost_ms(source)
        return rates

    def _weight(self, source: Source) -> float:
        """Return the weight of a source among those of its kind. That of an aimed case grows only
        slowly with its bugs, because one run looks for all of them."""
        if source.kind is SourceKind.CASE:
            return math.sqrt(sum(any(each.has_bug(bug) for each in self._guarantees) for bug in source.bugs))
        return MAIN_WEIGHT * sum(source.name in each.mainly for each in self._guarantees) or 1

    def _cost_ms(self, source: Source) -> int:
        return self._costs.get(source.name, UNMEASURED_MS)
