"""Checks the layout that all `sim` commands give a failure of quorker's own cluster."""

import re
import shlex

SCREEN_LINES = 45


def command_of_failure(text, verdict):
    """Return the arguments of the only command in the output."""
    assert text.startswith(f"{verdict}: ")
    assert text.count(verdict) == 1
    assert len(text.splitlines()) <= SCREEN_LINES
    assert "rs1:" not in text
    (command,) = re.findall(r"quorker (sim .*)", text)
    return shlex.split(command)
