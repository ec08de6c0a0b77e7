"""The table of docs/reference/faults.md is generated. `QUORKER_REWRITE=1` rewrites it."""

import os
import re
from pathlib import Path

from quorker_sim.cases.case import FaultKind
from quorker_sim.cases.fault_table import RULES, On
from quorker_sim.cases.units import WHOLE

PAGE = Path(__file__).parents[4] / "docs/reference/faults.md"
HEAD = "| Fault | Effect | Strikes | Lasts | `amount` | Works in |\n|---|---|---|---|---|---|\n"
LETTERS = {On.FAST: "S", On.MACHINE: "M", On.APP: "A", On.HOSTS: "H", On.PROGRAMS: "P", On.PROCESSES: "R"}


def row_of(kind):
    rule = RULES[kind]
    amount = rule.unit.hint if rule.unit is not WHOLE or "`amount`" in rule.effect else ""
    effect, runs = (
        rule.effect[0].upper() + rule.effect[1:],
        " ".join(LETTERS[on] for on in On if on in rule.on),
    )
    return (
        f"| `{kind}` | {effect}. | {rule.strikes} | {'yes' if rule.lasts else 'no'} | {amount} | {runs} |\n"
    )


def test_page_has_the_row_of_each_fault():
    table = HEAD + "".join(row_of(kind) for kind in FaultKind if RULES[kind].on)
    expected, count = re.subn(re.escape(HEAD) + r"(\|.*\n)*", lambda _: table, PAGE.read_text())
    if os.environ.get("QUORKER_REWRITE"):
        PAGE.write_text(expected)
    assert (count, PAGE.read_text()) == (1, expected)
