"""Reads `table.toml`, which says what tests each guarantee.

`quorker sim verify`, `quorker sim fuzz`, the manual's page of guarantees and the tests all use
this table.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from quorker_core.errors import InvalidInput
from quorker_sim.cases.report import RunReport
from quorker_sim.cluster.cases.broken_guarantees import table_entries
from quorker_sim.cluster.cases.subjects import OnStack
from quorker_sim.verification.mutants.mutant import Mutant
from quorker_sim.world.violation import plain_name

# The store's fuzzer runs these.
PREVIEWS: Final = ("quorker.admin.bulk", "quorker.admin.paged_change", "quorker.admin.side_effects")
BEYOND_STAND_INS: Final = (
    "quorker.",
    "quorker_transport.",
    "quorker_core.disk",
    "quorker_core.history",
    "quorker_core.member.restore",
)
"""The simulator's stand-ins replace or omit the modules whose names begin like this."""


@dataclass(frozen=True, slots=True)
class Guarantee:
    """Holds one entry of the table."""

    name: str
    sentence: str  # as the manual states it
    groups: Sequence[str] = ()  # the words that select it on the command line
    oracles: Sequence[str] = ()  # A violation of one of these oracles breaks the guarantee.
    checks: Sequence[str] = ()  # These oracles also test its code, but can fail while it holds.
    bugs: Sequence[str] = ()  # the names or areas of its mutants that other oracles report
    code: Sequence[str] = ()  # the production packages and modules that keep it
    mutant: str = ""  # a mutant in that code, beyond the stand-ins if possible; its case runs first
    stake: str = ""  # what must happen in a run before the run can break the guarantee
    situations: Sequence[str] = ()  # A run notes one of these situations if that happens.
    profiles: Sequence[str] = ()  # measured: each of these has found one of its mutants
    mainly: Sequence[str] = ()  # those of the profiles that get most of the time
    command: str = ""  # what tests it, if `quorker sim verify` cannot
    needs: str = ""  # what that command needs
    blind_spots: str = ""
    tests: Sequence[str] = ()  # its ordinary tests in a checkout

    @property
    def real_code(self) -> list[str]:
        """Return the part of its code that needs a run on the stack engine."""
        return [name for name in self.code if name.startswith(BEYOND_STAND_INS) and name not in PREVIEWS]

    @property
    def condition(self) -> str:
        """Return the words that complete "a run in which"."""
        return f"{self.stake}, on the stack engine" if self.real_code else self.stake

    def has_oracle(self, oracle: str) -> bool:
        return plain_name(oracle) in (*self.oracles, *self.checks)

    def has_bug(self, bug: Mutant) -> bool:
        """Return whether this mutant breaks the guarantee. The first oracle of a mutant is the
        one that usually reports it."""
        is_named = bug.name in (self.mutant, *self.bugs) or bug.area in self.bugs
        return not bug.equivalent and (is_named or self.has_oracle(bug.oracles[0]))

    def is_at_stake(self, report: RunReport) -> bool:
        """Return whether the guarantee's production code met one of its situations in this run."""
        has_code = isinstance(report.case.subject, OnStack) or not self.real_code
        return has_code and any(situation in report.sometimes for situation in self.situations)


GUARANTEES: Final = {name: Guarantee(name, **entry) for name, entry in table_entries().items()}
GROUPS: Final = sorted({group for each in GUARANTEES.values() for group in each.groups})


def selected(words: Iterable[str]) -> list[Guarantee]:
    """Return the guarantees with these names or in these groups, or all for no words. Commas also
    separate words. Raises `InvalidInput`."""
    names: set[str] = set()
    for word in ",".join(words).replace(",", " ").split():
        found = {
            name for name, each in GUARANTEES.items() if word.upper() == name or word.lower() in each.groups
        }
        if not found:
            raise InvalidInput(
                f"there is no guarantee {word!r}. Name a group ({', '.join(GROUPS)}) or one of {', '.join(GUARANTEES)}"
            )
        names |= found
    return [each for name, each in GUARANTEES.items() if name in names or not names]
