"""Finds the jobs, locks and commands that a violation names, in the texts of other events."""

from __future__ import annotations

import re
from typing import Final

IDENTIFIER: Final = re.compile(r"(?<![\w.])(?=\w*\d)\w{5,}\b(?! [mn]s\b)")
"""Matches the id of a job, a token or a session. Terms and log indexes are shorter."""
LOCK: Final = re.compile(r"\b(?:(?:resource|leased) \d+|owned)\b")
"""Matches the names that the clients give their locks."""
COMMAND: Final = re.compile(r"\b(\d+) of session (\d+)\b")


def subjects_of(text: str) -> re.Pattern[str] | None:
    """Return a pattern that matches texts about the same jobs, locks or commands as `text`, or None
    if `text` names none.

    If `text` names a command, the pattern does not match its whole session, because the session's
    other commands would hide that command.
    """
    rest = COMMAND.sub("", text)
    patterns = [*IDENTIFIER.findall(rest), *LOCK.findall(rest)]
    for seq, session in COMMAND.findall(text):
        patterns += [f"{seq} of session {session}", rf"session {session}: (?:\w+ \d+, )*\w+ {seq}"]
    return re.compile(rf"\b(?:{'|'.join(patterns)})\b") if patterns else None
