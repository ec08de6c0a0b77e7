"""Registers the commands of `quorker sim`."""

from __future__ import annotations

from typing import Final

from cyclopts import App as Program

from quorker.cli.sim import HELP
from quorker.cli.sim.check import check, run_tests
from quorker.cli.sim.fuzz import fuzz
from quorker.cli.sim.run import check_determinism, keys, ls, mutants, run
from quorker.cli.sim.runs import explain, html, replay, replay_recording, shrink
from quorker.cli.sim.score import decisions, lines, pairs, score

VERBS: Final = (
    *(run, replay, shrink, explain, html),
    *(replay_recording, check, check_determinism, fuzz, ls, keys, mutants, score, decisions, lines, pairs),
)

sim_program = Program(name="sim", help=HELP, result_action="return_value")
for verb in VERBS:
    sim_program.command(verb)
sim_program.command(run_tests, name="test")
