"""Estimates the work of commands, so that a leader can bound the work of one log entry.

Every member applies an entry in one go, and answers nothing meanwhile. A bound in bytes is not
enough: a megabyte holds 30,000 small jobs, and `CancelBatch` changes 500 jobs with 20 bytes. The
unit of work is the change of one job, which takes some tens of microseconds.

The estimate only decides where the leader ends an entry. It is not replicated, so it can change in
any version.
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from quorker_core import packing
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.bounds import JOBS_PER_COMMAND_MAX
from quorker_core.jobs.store import JobStore
from quorker_core.packing import Decoded

ENTRY_WORK_MAX: Final = JOBS_PER_COMMAND_MAX
"""An entry has at most this much work, unless it has only one command or one short group."""
FEW_COMMANDS_BYTES: Final = 64  # Such a short group needs no estimate if no other group waits.
COMMAND_WORK: Final = 2  # for decoding a command, and for storing and sending its reply
ITEMS_PER_UNIT: Final = 200  # items of a list or table that are visited in the time of one unit


class GroupPart(NamedTuple):
    """Holds the first commands of a group with their work, and the other commands. Both are groups
    of the same session, or empty bytes."""

    taken: bytes
    work: int
    rest: bytes


def take_commands(store: JobStore, group: bytes, room: int, *, is_first: bool) -> GroupPart:
    """Split a group after the commands whose work fits into `room`. The first group of an entry
    gives at least one command. A malformed group is taken whole, and the store then ignores it."""
    unpacker = packing.new_unpacker(max_buffer_size=len(group), strict_map_key=False)
    work = 0
    queues = len(store.queues)  # At their limit, a new name makes the store look for unused ones.
    scan = queues // ITEMS_PER_UNIT if queues >= store.limits.max_queues else 0
    try:
        unpacker.feed(group)
        unpacker.read_array_header()
        session_id = unpacker.unpack()
        acked_below = unpacker.unpack()
        count = unpacker.read_array_header()
        start = unpacker.tell()
        for taken in range(count):
            end = unpacker.tell()
            more = scan + work_of(store, session_id, unpacker.unpack()[1])
            if work + more > room and (taken or not is_first):
                first = _group(session_id, acked_below, taken, group[start:end]) if taken else b""
                return GroupPart(first, work, _group(session_id, acked_below, count - taken, group[end:]))
            work += more
    except (*packing.ERRORS, LookupError):
        pass
    return GroupPart(group, work, b"")


def _group(session_id: int, acked_below: int, count: int, commands: bytes) -> bytes:
    packer = packing.new_packer()
    head = packer.pack_array_header(3) + packer.pack(session_id) + packer.pack(acked_below)
    return head + packer.pack_array_header(count) + commands


def work_of(store: JobStore, session_id: int, wire: Decoded) -> int:
    """Estimate the work of a command in wire form, which is not checked yet. Most commands list
    what they change, so their longest list counts."""
    try:
        if (estimate := _DEPENDING_ON_STATE.get(wire[0])) is not None:
            return COMMAND_WORK + estimate(store, session_id, wire)
        return COMMAND_WORK + max([0, *[len(each) for each in wire if type(each) is list]])  # pyright: ignore[reportUnknownArgumentType]  # the element type is unknown
    except TypeError, LookupError, RecursionError:  # The store will refuse the command.
        return COMMAND_WORK


def _piece(store: JobStore, session_id: int, wire: Decoded) -> int:
    return store.limits.piece


def _members_of_batch(store: JobStore, session_id: int, wire: Decoded) -> int:
    return min(store.limits.piece, store.batches[wire[1]].pending)


def _own_leases(store: JobStore, session_id: int, wire: Decoded) -> int:
    return len(store.sessions[session_id].leases)


def _leases_of_namesakes(store: JobStore, session_id: int, wire: Decoded) -> int:
    namesakes = store.sessions.by_name[store.sessions[session_id].name]
    return sum(len(store.sessions[each].leases) for each in namesakes if each < session_id)


def _steps_and_children(store: JobStore, session_id: int, wire: Decoded) -> int:
    return sum(1 + len(each.children) for each in store.steps.of(wire[1]).records.values())


def _items_of_list(store: JobStore, session_id: int, wire: Decoded) -> int:
    return store.collections.lists.size(wire[1]) // ITEMS_PER_UNIT


def _inner_command(store: JobStore, session_id: int, wire: Decoded) -> int:
    return work_of(store, session_id, wire[4])


_DEPENDING_ON_STATE: Final[dict[int, Callable[[JobStore, int, Decoded], int]]] = {
    **dict.fromkeys((c.Maintain.OP, c.ReleaseDue.OP, c.ExpireRecords.OP), _piece),
    **dict.fromkeys((c.DeleteJob.OP, c.RequeueJob.OP, c.RestoreJob.OP), _steps_and_children),
    **dict.fromkeys((c.RemoveFromList.OP, c.TrimList.OP), _items_of_list),
    c.CancelBatch.OP: _members_of_batch,
    c.CloseSession.OP: _own_leases,
    c.ReplaceSessions.OP: _leases_of_namesakes,
    c.WriteStep.OP: _inner_command,
}
