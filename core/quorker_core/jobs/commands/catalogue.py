"""Encodes and decodes commands, and exports all their records.

The wire form is `[OP, *fields]`, fields in the order of the record. Trailing fields that equal
their default are left out, so that fields can be added later. `decode` lets nothing out of bounds
pass: the handlers rely on it.
"""

from collections.abc import Mapping

from quorker_core.jobs.batches.commands import *
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.basic import *
from quorker_core.jobs.commands.declaration import *
from quorker_core.jobs.commands.job_log import *
from quorker_core.jobs.commands.new_job import *
from quorker_core.jobs.commands.wire_form import *
from quorker_core.jobs.history.commands import *
from quorker_core.jobs.locks.commands import *
from quorker_core.jobs.operators.commands import *
from quorker_core.jobs.schedules.commands import *
from quorker_core.jobs.steps.commands import *
from quorker_core.jobs.storage_api.commands import *
from quorker_core.jobs.tenants.commands import *


def encode(command: Command) -> Wire:
    """Return the wire form of a command: `[OP, *fields]`, as values that msgpack can pack."""
    if isinstance(command, EnqueueJobs):
        return [command.OP, new_jobs_to_wire(command.jobs)]
    if type(command) is CompleteJobs:
        wire: Wire = [CompleteJobs.OP, [*command.tokens], [*command.results]]
        return [*wire, command.base] if command.base else wire
    return to_wire(command)


def decode(wire: object, known: Mapping[int, type[Command]] = COMMANDS) -> Command:
    """Return the command of a wire form. Raises only `BadCommand`, with the reason."""
    command: Command = from_numbered("command", wire, known)
    return command


def decode_at(level: int, wire: object, known: Mapping[int, type[Command]]) -> Command:
    """Decode a command with the bounds and the fields that this format level allows."""
    with bounds.decoding_level.set(level):
        return from_numbered("command", wire, known)


def level_needed(command: Command, refusal: str) -> int:
    """Return the lowest format level that accepts a command which a store has refused with these
    words. Return 0 if the store's level is not the reason."""
    wire = encode(command)
    try:
        decode(wire)
    except bounds.BadCommand:
        return 0
    level = bounds.FIRST_LEVEL
    refusals = set[str]()
    while True:
        try:
            decode_at(level, wire, commands_at(level))
        except bounds.BadCommand as error:
            refusals.add(error.reason)
            level += 1
        else:
            return level if refusal in refusals else 0


def commands_at(level: int) -> dict[int, type[Command]]:
    """Return the commands that this format level accepts, by wire number."""
    return {op: each for op, each in COMMANDS.items() if level >= each.LEVEL}
