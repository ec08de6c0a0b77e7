"""Registers the commands of `quorker sim`."""

from __future__ import annotations

from typing import Final

from cyclopts import App as Program
from cyclopts import Group
from cyclopts.help import HelpPanel
from rich.console import Console, ConsoleOptions
from rich.markdown import Markdown
from rich.panel import Panel
from rich.table import Table

from quorker_sim.commands import HELP

GROUPS: Final = {
    "Test your own code": {"test": "test:run_tests"},
    "Run scenarios": {"run": "run:run", "ls": "listings:ls", "keys": "listings:keys"},
    "Study a run": {
        "replay": "replay:replay",
        "shrink": "replay:shrink",
        "explain": "replay:explain",
        "html": "replay:html",
        "replay-recording": "replay:replay_recording",
    },
    "Test quorker itself": {"verify": "verify:verify", "fuzz": "fuzz:fuzz", "mutants": "mutants:mutants"},
}
"""Names the module and the function of each command. Only the command that is called is
imported."""


def _print_groups(console: Console, options: ConsoleOptions, panel: HelpPanel) -> None:
    """Print all groups in the one box "Commands", where scripts look for them."""
    if not any("test" in entry.names for entry in panel.entries):
        return  # Each command inherits this formatter, and has no commands itself.
    table = Table.grid(padding=(0, 2))
    for title, verbs in GROUPS.items():
        table.add_row(f"{title}:", style="bold")
        for name in verbs:
            table.add_row(f"[cyan]{name}", Markdown(sim_program[name].help.partition("\n\n")[0]))
        table.add_row()
    console.print(Panel(table, title="Commands", title_align="left"))


commands = Group("Commands", help_formatter=_print_groups)
sim_program = Program(name="sim", help=HELP, result_action="return_value", group_commands=commands)
for verbs in GROUPS.values():
    for name, function in verbs.items():
        sim_program.command(f"quorker_sim.commands.{function}", name=name)
