"""Makes the text of jobs and users safe to print in terminals, logs and pages."""

import re
from collections.abc import Callable
from typing import Final

_ORDINARY: Final = re.compile(
    r"[\xa0\u202f\u3000]"  # the spaces of French and Japanese text
    r"|[\U0001f300-\U0001faff]"  # emoji, which may be newer than this Python
    r"|(?<=[^\x00-\x7f\u200c\u200d])[\u200c\u200d]|[\u200c\u200d](?=[^\x00-\x7f\u200c\u200d])"
)
"""Matches characters of ordinary text that `str.isprintable` refuses. The last line matches the
joiners of Persian, Indic scripts and emoji. Between ASCII characters, a joiner would only make two
names look alike."""

_ESCAPED_JOINER: Final = re.compile(r"(?<=[^\x00-\x7f])\\u(200[cd])")


def printable(text: str, escape: Callable[[str], str] = ascii) -> str:
    """Return one line for terminals and logs: control, bidirectional and line-break characters are
    escaped, so the text of a job cannot move the cursor or forge lines. `escape` returns a
    character as a literal in quotes."""
    if text.isprintable():
        return text
    ordinary = {found.start() for found in _ORDINARY.finditer(text)}
    return "".join(
        [each if each.isprintable() or at in ordinary else escape(each)[1:-1] for at, each in enumerate(text)]
    )


def printable_lines(text: str) -> str:
    """Escape text of several lines like `printable`. All lines but the first are indented, so that
    none can pass for a separate line of output."""
    return "\n    ".join(map(printable, text.expandtabs().split("\n")))


def without_surrogates(text: str) -> str:
    """Escape lone surrogates, which the store refuses. Undecodable file names contain them."""
    return text.encode(errors="backslashreplace").decode()


def with_joiners(text: str) -> str:
    """Restore the zero-width joiner characters within words and emoji that `repr` has escaped in
    this text."""
    return _ESCAPED_JOINER.sub(lambda found: chr(int(found[1], 16)), text)
