"""Reads the sections of the manual, and the commands that each section prints.

A command is a line of a code block, a line behind `$ ` in a console session, or inline code that
begins with `quorker` or `mv`. Lines that only control the shell's jobs are left out, because the
rehearsal starts and stops its own processes.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, TypeAlias

PAGES: Final = (
    "operate/plan.md",
    "operate/members.md",
    "operate/upgrade.md",
    "operate/backup.md",
    "operate/security.md",
    "runbook.md",
)
PIECE: Final = re.compile(
    r"^ *```(?P<language>\w*)\n(?P<block>(?s:.*?))^ *```$|^#+ (?P<heading>.+)$|`(?P<code>[^`]+)`|\w",
    re.MULTILINE,
)
SHELL_LANGUAGES: Final = ("", "sh", "bash", "console")
JOB_CONTROL: Final = ("kill", "wait")
# A block without a language may also show the output of a command, which begins with a label.
OUTPUT: Final = re.compile(r"\w+: ")

Manual: TypeAlias = Mapping[str, Sequence[str]]
"""Maps each section with a text of its own, such as "runbook.md#no_leader", to its commands."""


def read_manual(docs: Path) -> Manual:
    return {
        f"{page}#{anchor}": commands
        for page in PAGES
        for anchor, commands in sections_of((docs / page).read_text()).items()
    }


def sections_of(page: str) -> dict[str, list[str]]:
    """Return the commands of each section by its anchor."""
    sections: dict[str, list[str]] = {}
    anchor = ""
    for piece in PIECE.finditer(page):
        if piece["heading"]:
            anchor = re.sub(r"[^\w -]", "", piece["heading"].lower()).replace(" ", "-")
        else:
            sections.setdefault(anchor, []).extend(_commands_in(piece))
    return sections


def _commands_in(piece: re.Match[str]) -> Iterator[str]:
    if (piece["code"] or "").split()[:1] in (["quorker"], ["mv"]):
        yield " ".join(piece["code"].split())
    if piece["language"] not in SHELL_LANGUAGES:
        return
    lines = piece["block"].replace("\\\n", "").splitlines()
    if piece["language"] == "console":
        lines = [line.strip().removeprefix("$ ") for line in lines if line.strip().startswith("$ ")]
    for line in lines:
        words = re.sub(r"(^|\s)#.*", "", line).split()
        if words and words[0] not in JOB_CONTROL and not OUTPUT.match(line):
            yield " ".join(words)


def select(commands: Iterable[str], start: str) -> str:
    """Return the command that equals `start`, or else the only one that begins with it. Raises
    `LookupError`."""
    found = {command for command in commands if f"{command} ".startswith(f"{start} ")}
    if start not in found and len(found) != 1:
        raise LookupError(f"the section must print one command that begins with {start!r}: {sorted(found)}")
    return start if start in found else found.pop()


def left_out(commands: Iterable[str], selected: Iterable[str]) -> list[str]:
    """Return the commands that were not selected. The beginning of a selected command, such as
    `quorker member`, only mentions that command."""
    taken = [f"{each} " for each in selected]
    return [command for command in commands if not any(each.startswith(f"{command} ") for each in taken)]
