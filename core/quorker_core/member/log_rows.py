"""Lists the newest entries of a member's log, with their commands in words.

Arguments and results of jobs are left out: they are large, and may be secret.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Final

from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands.batch import BadEntry, decode_entry, decode_group, decode_numbered
from quorker_core.jobs.commands.bounds import BadCommand
from quorker_core.jobs.commands.catalogue import Command, EnqueueJobs, Transaction, decode
from quorker_core.jobs.queries.rows import LogEntryRow
from quorker_core.raft.log import RaftLog
from quorker_core.raft.messages import CONFIG_KINDS, LEVEL, Entry

ROWS_MAX: Final = 100
COMMANDS_MAX: Final = 8  # commands that are shown for one log entry
DECODED_BYTES_MAX: Final = 1 << 18  # bytes that are decoded for one answer, so that the member is not delayed
CHARS_MAX: Final = 120
ABOUT: Final = ("job_id", "batch_id", "recurring_id", "queue", "resource", "key", "name", "token")
"""A command's description includes the first of these fields that the command has."""


def log_rows(log: RaftLog, asked: Mapping[str, object]) -> list[LogEntryRow]:
    """Describe log entries for a client, newest first. `asked` has their `count`, and the index
    `before` which they end (0 for the end of the log).

    `at_wt` is 0 where it is unknown. Raises `InvalidInput`.
    """
    before = asked.get("before", 0)
    count = asked.get("count", ROWS_MAX)
    is_known = set(asked) <= {"before", "count"}
    if not is_known or type(before) is not int or type(count) is not int or min(before, count) < 0:
        raise InvalidInput("the log is read by before, an index, and count: give two whole numbers")
    end = min(before or log.last_index + 1, log.last_index + 1)
    entries = log.entries(max(log.first_index, end - min(count, ROWS_MAX)), end)
    rows = list[LogEntryRow]()
    left = DECODED_BYTES_MAX
    for entry in reversed(entries):
        left -= len(entry.data)
        at_wt, commands = _read(entry) if left >= 0 else (0, ["not decoded, as it is too large"])
        size = len(entry.data)
        rows.append(
            LogEntryRow(index=entry.index, term=entry.term, at_wt=at_wt, commands=commands, size=size)
        )
    return rows


def _read(entry: Entry) -> tuple[int, list[str]]:
    if entry.kind is LEVEL:
        return 0, [f"raise the level to {entry.data[0]}"]
    if entry.kind in CONFIG_KINDS:
        return 0, ["change the members"]
    if not entry.data:
        return 0, ["first entry of a leader"]
    try:
        batch = decode_entry(entry.data)
        found = [words for group in batch.groups for words in _commands(group)]
    except BadEntry:
        return 0, ["unreadable"]
    more = len(found) - COMMANDS_MAX
    return batch.wt, found[:COMMANDS_MAX] + ([f"and {more} more"] if more > 0 else [])


def _commands(group: bytes) -> Iterator[str]:
    for _, wire in decode_numbered(decode_group(group).commands):
        try:
            yield command_words(decode(wire))
        except BadCommand:
            yield "unreadable command"


def command_words(command: Command) -> str:
    """Describe a command, as in `requeue job 01JF…`."""
    words = re.sub(r"(?<=[a-z])(?=[A-Z])", " ", type(command).__name__).lower()
    if isinstance(command, EnqueueJobs):
        tasks = dict.fromkeys(job.task for job in command.jobs)
        return f"{words}: {len(command.jobs)} of {', '.join(tasks)}"[:CHARS_MAX]
    if isinstance(command, Transaction):
        return f"{words} of {len(command.ops)}: {', '.join(map(command_words, command.ops))}"[:CHARS_MAX]
    about = next((getattr(command, name) for name in ABOUT if hasattr(command, name)), None)
    return f"{words} {about}"[:CHARS_MAX] if about not in (None, "") else words
