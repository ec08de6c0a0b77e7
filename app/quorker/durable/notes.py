"""Keeps what a replay must know beyond the step records of calls.

Workers of earlier releases read step records too, so a record can get neither a new field nor
another digest. A note is a record of its own, which those workers ignore because no call has its
name. The name has the version of the format, and the value is a list of pairs of strings:

    ["reserve(quantity)", VALUE]   calls of `reserve` have left this argument out of their digest
    [".quantity", VALUE]           calls have left out a field of this name
    ["=" + PASSED, STORED]         the record of a call has the digest STORED, of the converted
                                   values, and the values that the body passed have PASSED
    ["release", "0.3.0"]           that release has converted the values in the earlier records

All digests are in hex. A note is written before the record that depends on it.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final

from quorker.client.step_records import NOTE_PREFIX
from quorker.durable.digests import digest_of
from quorker.errors import BadPayload
from quorker.values.payload import decode_result
from quorker_core.jobs.steps.commands import StepRecord
from quorker_core.wire.records import pack

_FORMAT_1: Final = f"{NOTE_PREFIX}1-"


def note_record(pairs: Sequence[tuple[str, str]]) -> StepRecord:
    """Return the record of a note. Equal notes have one name, so each is stored only once."""
    return StepRecord(_FORMAT_1 + digest_of(pairs).hex(), value=pack([*map(list, pairs)]), tries=1)


def pairs_in(record: StepRecord) -> list[tuple[str, str]]:
    if record.place.startswith(_FORMAT_1):
        with suppress(BadPayload, TypeError, ValueError):
            return [(str(name), str(value)) for name, value in decode_result(record.value)]
    return []


def noted_in(records: Iterable[StepRecord]) -> dict[str, set[str]]:
    """Return the values of all notes, by name."""
    noted: dict[str, set[str]] = {}
    for record in records:
        for name, value in pairs_in(record):
            noted.setdefault(name, set()).add(value)
    return noted
