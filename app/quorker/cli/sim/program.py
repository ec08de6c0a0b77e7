"""Registers the commands of `quorker sim`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from cyclopts import App as Program
from cyclopts import Group

from quorker.cli.sim import HELP
from quorker.cli.sim.check import check, run_tests
from quorker.cli.sim.fuzz import fuzz
from quorker.cli.sim.run import check_determinism, keys, ls, mutants, run
from quorker.cli.sim.runs import explain, html, replay, replay_recording, shrink
from quorker.cli.sim.score import decisions, lines, pairs, score
from quorker_sim.world.warning import printed_warnings

GROUPS: Final[dict[str, tuple[Callable[..., int], ...]]] = {
    "Test your own code": (run_tests,),
    "Run scenarios": (run, ls, keys),
    "Study a run": (replay, shrink, explain, html, replay_recording),
    "Test quorker itself": (fuzz, check, check_determinism),
    "Measure the simulator": (mutants, score, decisions, lines, pairs),
}

sim_program = Program(name="sim", help=HELP, result_action="return_value")
for rank, (title, verbs) in enumerate(GROUPS.items()):
    group = Group(title, sort_key=rank)
    for position, verb in enumerate(verbs):
        name = "test" if verb is run_tests else None
        sim_program.command(printed_warnings()(verb), name=name, group=group, sort_key=position)
