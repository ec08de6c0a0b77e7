"""Defines the keys of a scenario file that are not part of its case."""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final

from quorker_sim.cases.fields import within
from quorker_sim.world.violation import plain_name

REPEATS_MAX: Final = 10_000
FORMER_CODE: Final = re.compile(r" \[[JLR]\d+\]$")  # after an oracle, in files up to version 0.11.0
DESCRIPTION_OF_0_4: Final = re.compile(
    r"This case broke |Breaks a guarantee: |Seed \d+ of profile \S+ breaks "
)
"""Failures that were saved up to version 0.4.0 have no `[found]`, and their description begins like
this."""


class ExpectedOutcome(StrEnum):
    PASS = "pass"
    VIOLATION = "violation"


@dataclass(frozen=True, slots=True)
class Expect:
    """Says how each run must end. If `mutant` is set, the expected outcome applies to the runs
    without that mutant, and at least one seed must reveal the mutant once it is planted."""

    outcome: ExpectedOutcome = ExpectedOutcome.PASS
    oracle: str = ""  # the oracle of the violation; `quorker sim ls --all` lists them
    mutant: str = ""  # a mutant that this scenario must find

    def names(self, oracle: str) -> bool:
        """Return whether this is the expected oracle, named with or without its code."""
        return FORMER_CODE.sub("", self.oracle) in (oracle, plain_name(oracle))


@dataclass(frozen=True, slots=True)
class Found:
    """Says how a saved failure went when it was found. A replay warns if another version runs
    it differently."""

    version: str = ""  # of quorker
    sources: str = ""  # a hash of the simulator and the core
    digest: str = ""  # of all events of the run
    oracle: str = ""  # the oracle that reported the failure
    profile: str = ""  # the profile of the campaign that found it
    idle: tuple[str, ...] = ()  # the faults that did not strike in that run, such as "plan[2]"


@dataclass(frozen=True, slots=True)
class Seeds:
    """The seeds of the runs."""

    first: int = 0  # the same as `seed`
    count: int = within(1, 1, REPEATS_MAX)


@dataclass(frozen=True, slots=True)
class Heading:
    """The keys of a scenario file that are not part of its case."""

    name: str = ""  # default: the name of the file
    description: str = ""  # what happens, and what it is for
    sometimes: tuple[str, ...] = ()  # situations that at least one seed must reach
    seeds: Seeds = field(default_factory=Seeds)
    expect: Expect = field(default_factory=Expect)
    guarantees: tuple[str, ...] = ()  # the oracles that the scenario is about; its story ends with them
    found: Found = field(default_factory=Found)

    @property
    def is_saved_failure(self) -> bool:
        """Return whether a search wrote this file, and not a person."""
        return bool(self.found.digest or self.found.oracle or DESCRIPTION_OF_0_4.match(self.description))

    @property
    def is_handwritten(self) -> bool:
        """Return whether a person wrote this file. A saved run that passed has only a version."""
        return not (self.found.version or self.is_saved_failure)


def problems_of_expect(expect: Expect) -> Iterator[str]:
    fails = expect.outcome is ExpectedOutcome.VIOLATION
    if fails and not expect.oracle:
        yield "expect: a violation needs the oracle that sees it; see `quorker sim ls --all`"
    if not fails and bool(expect.oracle) != bool(expect.mutant):
        yield 'expect: an oracle goes with outcome = "violation" or a mutant, and a mutant with an oracle'
    if fails and expect.mutant:
        yield 'expect: a mutant goes with outcome = "pass", which is that of runs without it'
