"""Registers the commands, and turns errors into a line on stderr and an exit code."""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final, Literal, cast

import trio
from cyclopts import App as Program
from cyclopts import CycloptsError, Group, Parameter

from quorker.cli import sim
from quorker.cli.celery_words import advice_for
from quorker.cli.output import print_note
from quorker.runtime.task_logging import FORMAT
from quorker.values.failure import sole_member
from quorker_core.errors import (
    EXIT_INTERRUPTED,
    EXIT_OK,
    EXIT_REFUSED,
    EXIT_TIMEOUT,
    EXIT_USAGE,
    QuorkerError,
)

if TYPE_CHECKING:
    from cyclopts.help import HelpPanel
    from rich.console import Console, ConsoleOptions

OTHER: Final = "Other"
EXIT_PIPE: Final = 141  # as a shell shows a program that SIGPIPE ended


def default_text(value: object) -> str | None:
    """Return a default as the help shows it, or None to hide a default that is off or empty."""
    if value in (None, (), "") or value is False:
        return None
    if isinstance(value, tuple):
        return ", ".join(map(str, cast("tuple[object, ...]", value)))
    return "on" if value is True else str(value)


def _print_commands(console: Console, options: ConsoleOptions, panel: HelpPanel) -> None:
    """Print the list of commands in the help, under the headings of `COMMANDS`."""
    from cyclopts.help import DefaultFormatter
    from rich.console import Group as Lines  # late: only the help needs rich
    from rich.panel import Panel
    from rich.table import Column, Table

    entries = {entry.names[0]: entry for entry in panel.entries}
    if not entries.keys() >= PARTS.keys():  # subcommands inherit this formatter
        DefaultFormatter()(console, options, panel)
        return
    groups = {
        heading: [entries.pop(name) for name in commands if name in entries] for heading, commands in COMMANDS
    }
    groups[OTHER] += entries.values()
    lines: list[Table | str] = []
    for heading, group in groups.items():
        table = Table.grid(Column(width=12, style="cyan"), Column())
        for entry in group:
            table.add_row(" ".join([*entry.names, *entry.shorts]), entry.description)
        lines += ["", f"[bold]{heading}:", table]
    console.print(Panel(Lines(*lines[1:]), title=str(panel.title), title_align="left"))


program = Program(
    name="quorker",
    help="A background job queue for Python that needs no Redis, database or broker.",
    help_epilogue="Exit codes: 0 ok, 1 refused, 2 usage, 3 damaged or not found, 4 no quorum, 5 timeout, 6 disk failed, "
    "7 removed from the cluster.",
    default_parameter=Parameter(show_default=default_text),
    result_action="return_value",
    group_commands=Group("Commands", help_formatter=_print_commands),
)
COMMANDS: Final = (
    (
        "Run your app",
        {
            "dev": "quorker.cli.local:dev_program",
            "worker": "quorker.cli.worker:worker_program",
            "node": "quorker.cli.node:node_program",
            "dashboard": "quorker.cli.dashboard:dashboard_program",
        },
    ),
    (
        "Inspect and change jobs",
        {
            "status": "quorker.cli.status:status_program",
            "job": "quorker.cli.jobs:job_program",
            "tail": "quorker.cli.tail:tail_program",
            "queue": "quorker.cli.cluster:queue_program",
            "workers": "quorker.cli.cluster:workers_program",
            "cron": "quorker.cli.recurring:cron_program",
            "batch": "quorker.cli.batches:batch_program",
            "task": "quorker.cli.cluster:task_program",
            "tenant": "quorker.cli.rules:tenant_program",
            "limit": "quorker.cli.rules:limit_program",
            "lock": "quorker.cli.cluster:lock_program",
        },
    ),
    (
        "Operate the cluster",
        {
            "doctor": "quorker.cli.doctor:doctor_program",
            "audit": "quorker.cli.cluster:audit_program",
            "member": "quorker.cli.members:member_program",
            "store": "quorker.cli.cluster:store_program",
            "history": "quorker.cli.history:history_program",
            "backup": "quorker.cli.backups:backup_program",
            "restore": "quorker.cli.backups:restore_program",
            "upgrade": "quorker.cli.upgrades:upgrade_program",
            "wal": "quorker.cli.local:wal_program",
        },
    ),
    (OTHER, {"demo": "quorker.cli.local:demo", "server": "quorker.cli.cluster:server_program"}),
)
"""The commands in the order of the help. Only the module of the command that is called is imported,
because importing all of them takes a second."""
PARTS: Final = {name: path for _, commands in COMMANDS for name, path in commands.items()}
for _name, _path in PARTS.items():
    program.command(_path, name=_name)
sim.register(program)


@program.command
def completion(shell: Literal["bash", "zsh", "fish"]) -> None:
    """Print a script that completes commands and options in SHELL: bash, zsh or fish.

    bash: eval "$(quorker completion bash)" in .bashrc. zsh: save the output as _quorker in $fpath.
    fish: save it as ~/.config/fish/completions/quorker.fish.
    """
    # zsh calls the function that is named like the file.
    print(program.generate_completion(shell=shell).replace("_cyclopts_quorker", "_quorker"))


def run(arguments: Sequence[str]) -> int:
    """Run one command line and return its exit code. Raises only for bugs."""
    logging.basicConfig(format=FORMAT, level=logging.WARNING)
    stdout: Any = sys.stdout
    if hasattr(stdout, "reconfigure"):
        stdout.reconfigure(errors="backslashreplace")  # an ASCII locale must not end a command
    arguments = [each.encode(errors="surrogateescape").decode(errors="surrogateescape") for each in arguments]
    if not arguments or arguments[0] in program.help_flags:
        for name in PARTS:  # loads each command, because the help shows its first line
            program[name]
    return exit_code_of(lambda: program(arguments, exit_on_error=False, print_error=False, backend="trio"))


def exit_code_of(act: Callable[[], Any]) -> int:
    """Run a command and return its exit code. An expected error becomes one line on stderr, and any
    other exception is raised again."""
    try:
        code = act()
        sys.stdout.flush()
    except CycloptsError as wrong:
        return _fail(advice_for(wrong) or " ".join(str(wrong).split()), EXIT_USAGE)
    except BaseException as raised:
        failed = failure_code(raised)
        if failed is None:
            raise
        return failed
    return code if isinstance(code, int) else EXIT_OK


def failure_code(raised: BaseException) -> int | None:
    """Return the exit code for an expected error, and print its message if the user needs it.
    Return None for an unexpected exception, which indicates a bug."""
    error = sole_member(raised)  # nurseries wrap errors, also Ctrl-C
    match error:
        case KeyboardInterrupt():
            return EXIT_INTERRUPTED
        case QuorkerError():
            return _fail(str(error), error.exit_code)
        case trio.TooSlowError():
            return _fail("no answer in time", EXIT_TIMEOUT)
        case BrokenPipeError() | SystemExit(__context__=BrokenPipeError()):  # the latter: in a help page
            return _end_of_pipe()
        case OSError():
            return _fail(str(error), EXIT_REFUSED)
        case _:
            return None


def _end_of_pipe() -> int:
    """Discard buffered output after the reader has gone, as with `| head`, and return the exit
    code."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    return EXIT_PIPE


def _fail(message: str, exit_code: int) -> int:
    try:
        print_note(message)
    except BrokenPipeError:
        _end_of_pipe()
        print_note(message)
    return exit_code
