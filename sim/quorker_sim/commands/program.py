"""Registers the commands of `quorker sim`."""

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
    "Test your own code": {"test": "quorker_sim.commands.test:run_tests"},
    "Run scenarios": {
        "run": "quorker_sim.commands.run:run",
        "ls": "quorker_sim.commands.listings:ls",
        "keys": "quorker_sim.commands.listings:keys",
    },
    "Study a run": {
        "replay": "quorker_sim.commands.replay:replay",
        "shrink": "quorker_sim.commands.replay:shrink",
        "explain": "quorker_sim.commands.replay:explain",
        "html": "quorker_sim.commands.replay:html",
        "replay-recording": "quorker_sim.commands.replay:replay_recording",
    },
    "Test quorker itself": {
        "verify": "quorker_sim.commands.verify:verify",
        "fuzz": "quorker_sim.commands.fuzz:fuzz",
        "mutants": "quorker_sim.commands.mutants:mutants",
    },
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
        sim_program.command(function, name=name)
