"""Says which guarantee a violation of quorker's own cluster breaks, in the words that people read.

A run ends at its first violation. If that comes from an internal check, such as the reference model
or an invariant, nobody knows which guarantee would have broken later, so none is blamed.
"""

import tomllib
from functools import cache
from pathlib import Path
from typing import Any, Final

from quorker_sim.cluster.cases.oracle_names import ORACLES, consequences_of
from quorker_sim.world.violation import plain_name

TABLE: Final = Path(__file__).parents[2] / "verification" / "guarantees" / "table.toml"


@cache
def table_entries() -> dict[str, dict[str, Any]]:
    return tomllib.loads(TABLE.read_text(encoding="utf-8"))


def guarantee_of(oracle: str) -> str:
    """Return the guarantee that this oracle checks, such as "T3", or "" for an internal check."""
    entries = table_entries().items()
    return next((name for name, entry in entries if plain_name(oracle) in entry.get("oracles", ())), "")


def breach_label(oracle: str) -> str:
    """Return what a step or a run does if this oracle reports it, such as "breaks T3"."""
    return f"breaks {name}" if (name := guarantee_of(oracle)) else "fails an internal check"


def headline(oracle: str, seen: str) -> str:
    """Return the first sentence about a violation. `seen` is a clause that says what happened."""
    name = guarantee_of(oracle)
    verdict = f"{name} is broken" if name else "An internal check failed before any guarantee did"
    return f"{verdict}: {seen.removesuffix('.')}."


def verdict_lines(oracle: str, seen: str) -> list[str]:
    """Return the headline, what was expected instead, and what a user would have lost."""
    expected = [f"Expected: {ORACLES[oracle]}."] if oracle in ORACLES else []
    return [headline(oracle, seen), *expected, *consequences_of(oracle)[1:]]
