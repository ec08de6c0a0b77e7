"""Makes the text of jobs and users safe to print in terminals and logs."""

from __future__ import annotations


def printable(text: str) -> str:
    """Return one line for terminals and logs: control, bidirectional and line-break characters are
    escaped, so the text of a job cannot move the cursor or forge lines."""
    if text.isprintable():
        return text
    return "".join([each if each.isprintable() else ascii(each)[1:-1] for each in text])


def printable_lines(text: str) -> str:
    """Escape text of several lines like `printable`. All lines but the first are indented, so that
    none can be forged."""
    return "\n    ".join(map(printable, text.expandtabs().split("\n")))
