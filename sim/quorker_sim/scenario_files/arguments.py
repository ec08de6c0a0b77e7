"""Says what the argument of a command is, and which command takes it."""

import shlex
from enum import Enum
from pathlib import Path
from typing import Final

from quorker_core.errors import InvalidInput
from quorker_core.wire.recording_magic import MAGIC
from quorker_sim.scenario_files.replay_tokens import PREFIX
from quorker_sim.scenario_files.scenario import find, read_table
from quorker_sim.scenario_files.simulation_files import split

STATE_START: Final = b'{"version": 1, "sources": '


class ArgumentKind(Enum):
    """Each kind has its words, and the `sim` command that takes it."""

    TOKEN = "a replay token", "replay"
    SCENARIO = "a scenario", "run"
    RACES = "a saved report of Races", "replay"
    PYTHON = "a Python file", "test"
    RECORDING = "a recording of a member", "replay-recording"
    STATE = "the state of a campaign", "fuzz --state"


def kind_of(argument: str | Path) -> ArgumentKind | None:
    """Return None for a pipe, which can be read only once, and for a file that is missing or
    malformed. The reader of the command then says what is wrong."""
    if str(argument).startswith(PREFIX):
        return ArgumentKind.TOKEN
    try:
        file, _ = split(str(argument))
        if file.suffix == ".py":
            return ArgumentKind.PYTHON if file.is_file() else None
        return _kind_of_file(path) if (path := find(argument)).is_file() else None
    except OSError, ValueError:
        return None


def _kind_of_file(path: Path) -> ArgumentKind | None:
    with path.open("rb") as file:
        start = file.read(len(STATE_START))
    if start.startswith(MAGIC):
        return ArgumentKind.RECORDING
    if start == STATE_START:
        return ArgumentKind.STATE
    if not (table := read_table(path)):
        return None
    return ArgumentKind.RACES if "races" in table else ArgumentKind.SCENARIO


def require_kind(argument: str | Path, *allowed: ArgumentKind) -> ArgumentKind | None:
    """Return `kind_of` the argument. Raise `InvalidInput` with the right command for a kind that is
    not allowed."""
    kind = kind_of(argument)
    if kind is None or kind in allowed:
        return kind
    words, command = kind.value
    shown = f"'{PREFIX}...'" if kind is ArgumentKind.TOKEN else shlex.quote(str(argument))
    raise InvalidInput(f"{shown} is {words}, which does not fit here: run `quorker sim {command} {shown}`")
