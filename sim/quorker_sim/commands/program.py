"""Registers the commands of `quorker sim`."""

from __future__ import annotations

from collections.abc import Callable
from itertools import chain
from typing import Final

from cyclopts import App as Program
from cyclopts import Group
from cyclopts.help import HelpPanel
from rich.console import Console, ConsoleOptions
from rich.panel import Panel
from rich.table import Table

from quorker_sim.commands import HELP
from quorker_sim.commands.fuzz import fuzz
from quorker_sim.commands.run import keys, ls, mutants, run
from quorker_sim.commands.runs import explain, html, replay, replay_recording, shrink
from quorker_sim.commands.searches import run_tests
from quorker_sim.commands.verify import verify
from quorker_sim.world.warning import printed_warnings

GROUPS: Final[dict[str, tuple[Callable[..., int], ...]]] = {
    "Test your own code": (run_tests,),
    "Run scenarios": (run, ls, keys),
    "Study a run": (replay, shrink, explain, html, replay_recording),
    "Test quorker itself": (verify, fuzz, mutants),
}


def _name_of(verb: Callable[..., int]) -> str:
    return "test" if verb is run_tests else verb.__name__.replace("_", "-")


def _print_groups(console: Console, options: ConsoleOptions, panel: HelpPanel) -> None:
    """Print all groups in the one box "Commands", where scripts look for them."""
    descriptions = {entry.names[0]: entry.description for entry in panel.entries}
    if "test" not in descriptions:  # Each command inherits this formatter, and has no commands itself.
        return
    table = Table.grid(padding=(0, 2))
    for title, verbs in GROUPS.items():
        table.add_row(f"{title}:", style="bold")
        for name in map(_name_of, verbs):
            table.add_row(f"[cyan]{name}", descriptions[name])
        table.add_row()
    console.print(Panel(table, title="Commands", title_align="left"))


commands = Group("Commands", help_formatter=_print_groups)
sim_program = Program(name="sim", help=HELP, result_action="return_value", group_commands=commands)
for verb in chain(*GROUPS.values()):
    sim_program.command(printed_warnings()(verb), name=_name_of(verb))
