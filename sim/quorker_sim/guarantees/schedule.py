"""Orders the runs of `quorker sim verify`, so that it can stop at any time with the best result.

Each scenario runs once, and the other runs come in rounds. A round has further seeds of the
scenarios, then the aimed cases, and then the profiles, with the cheapest of each kind first. Every
source has a share of a round's CPU time. A source whose run costs more than its share saves that
time for a later round, but each main profile runs in the first one. After `ROUNDS` rounds, each
source that has not run yet gets one run, and each guarantee that was not at stake yet gets further
seeds of its first main profile.

The costs come from `costs.toml` and not from a clock, so the order is the same on every machine.
"""

from __future__ import annotations

import math
import tomllib
from collections import Counter
from collections.abc import Container, Iterator, Sequence
from itertools import count
from pathlib import Path
from typing import Final

from quorker_sim.guarantees.fuzz import Chunk
from quorker_sim.guarantees.sources import Source, SourceKind, source_named, sources_of
from quorker_sim.guarantees.table import Guarantee

COSTS: Final = Path(__file__).with_name("costs.toml")
UNMEASURED_MS: Final = 1_000
ROUNDS: Final = 6
ROUND_MS: Final = {SourceKind.SCENARIO: 1_000, SourceKind.CASE: 6_000, SourceKind.PROFILE: 12_000}
MAIN_WEIGHT: Final = 12  # A guarantee's main profile gets this many times the share of another.
UNTESTED_MS: Final = 120_000  # the most further time for a guarantee that was not at stake
CHUNK_MS: Final = 2_000  # Longer chunks would leave processes idle at the end.
# Many aimed cases are variants of a profile, and would repeat its runs if they had the same seeds.
CASES_OFFSET: Final = 1_000_000


class Schedule:
    """Plans the runs for these guarantees, with seeds from `first` on."""

    def __init__(self, guarantees: Sequence[Guarantee], first: int) -> None:
        self._guarantees, self._first = guarantees, first
        self._costs: dict[str, int] = tomllib.loads(COSTS.read_text(encoding="utf-8"))
        self._planned = Counter[str]()
        self.sources = sorted(
            sources_of(guarantees), key=lambda each: ([*SourceKind].index(each.kind), self._cost_ms(each))
        )

    def chunks(self, tested: Container[str], *, is_endless: bool) -> Iterator[Chunk]:
        """Yield the chunks until each source has run, or without an end. While they run, `tested`
        must get the name of each guarantee that was at stake."""
        for scenario in (each for each in self.sources if each.kind is SourceKind.SCENARIO):
            yield from self._up_to(scenario, 1)
        rates = self._runs_per_round()
        main = {profile for each in self._guarantees for profile in each.mainly}
        for rounds in count(1) if is_endless and self.sources else range(1, ROUNDS + 1):
            for source in self.sources:
                yield from self._up_to(source, max(int(rounds * rates[source.name]), source.name in main))
            if rounds == ROUNDS:
                yield from self._missing(tested)

    def _missing(self, tested: Container[str]) -> Iterator[Chunk]:
        for source in self.sources:
            yield from self._up_to(source, 1)
        for guarantee in (each for each in self._guarantees if each.mainly):
            source = source_named(guarantee.mainly[0])
            runs_max = self._planned[source.name] + UNTESTED_MS // self._cost_ms(source)
            while guarantee.name not in tested and self._planned[source.name] < runs_max:
                yield from self._up_to(source, self._planned[source.name] + 1)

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
        return rates

    def _weight(self, source: Source) -> float:
        """Return the weight of a source among those of its kind. That of an aimed case grows only
        slowly with its bugs, because one run looks for all of them."""
        if source.kind is SourceKind.CASE:
            return math.sqrt(sum(any(each.has_bug(bug) for each in self._guarantees) for bug in source.bugs))
        return MAIN_WEIGHT * sum(source.name in each.mainly for each in self._guarantees) or 1

    def _cost_ms(self, source: Source) -> int:
        return self._costs.get(source.name, UNMEASURED_MS)
