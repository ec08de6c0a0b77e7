"""The tables of docs/reference/faults.md are generated. `QUORKER_REWRITE=1` rewrites them."""

import os
import re
from pathlib import Path

import pytest

from quorker_sim.cases.fault_table import KINDS, RULES, On
from quorker_sim.cases.units import WHOLE
from quorker_sim.cluster.cases.deployments.safeguards import SAFEGUARDS
from quorker_sim.cluster.cases.deployments.vocabulary import CHANGES, FAULTS

PAGE = Path(__file__).parents[4] / "docs/reference/faults.md"
HEAD = "| Fault | Effect | Strikes | Lasts | `amount` | Works in |\n|---|---|---|---|---|---|\n"
LETTERS = {On.CORE: "S", On.MACHINE: "M", On.APP: "A", On.HOSTS: "H", On.PROGRAMS: "P", On.PROCESSES: "R"}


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


def rows_of_cluster():
    for name, word in {**FAULTS, **CHANGES}.items():
        strikes = "" if name in CHANGES else "members and workers" if word.of_workers else "members"
        strikes = "workers, by default all" if "task" in word.keys else strikes
        keys = ", ".join(f"`{key}`" for key in word.keys)
        yield f"| `{name}` | {sentence(word.meaning)} | {strikes} | {keys} |\n"


def rows_of_safeguards():
    for name, safeguard in SAFEGUARDS.items():
        yield f"| `{name}` | {sentence(safeguard.meaning)} |\n"


def sentence(text):
    return f"{text[0].upper()}{text[1:]}."


@pytest.mark.parametrize(
    ("head", "rows"),
    [
        (HEAD, [*map(row_of, KINDS)]),
        ("| `kind` | Effect | Strikes | Further keys |\n|---|---|---|---|\n", [*rows_of_cluster()]),
        ("| Safeguard | What it does |\n|---|---|\n", [*rows_of_safeguards()]),
    ],
    ids=["test cases", "cluster", "safeguards"],
)
def test_page_has_the_row_of_each_word(head, rows):
    table = head + "".join(rows)
    expected, count = re.subn(re.escape(head) + r"(\|.*\n)*", lambda _: table, PAGE.read_text())
    if os.environ.get("QUORKER_REWRITE"):
        PAGE.write_text(expected)
    assert (count, PAGE.read_text()) == (1, expected)
