"""Computes numbers that identify messages, as keys for the network's random draws and for the
digest."""

from collections.abc import Callable
from operator import attrgetter
from typing import Any, Final

from quorker_core.raft import messages as m
from quorker_sim.cases.units import MESSAGES
from quorker_sim.sans_io.links import OTHER_KIND

_ABOUT: Final[dict[type, tuple[int, Callable[[Any], int]]]] = {
    m.AppendEntries: (1, lambda message: message.previous_index + len(message.entries)),
    m.AppendResponse: (2, lambda message: message.index << 1 | message.rejected),
    m.Heartbeat: (3, attrgetter("read_round")),
    m.HeartbeatResponse: (4, attrgetter("read_round")),
    m.RequestVote: (5, lambda message: message.last_index << 1 | message.pre_vote),
    m.VoteResponse: (6, lambda message: message.granted << 1 | message.pre_vote),
    m.InstallSnapshot: (7, lambda message: message.snapshot.index),
    m.TimeoutNow: (8, lambda _: 0),
    m.ForwardTransfer: (9, attrgetter("target")),
    m.ForwardProposal: (10, lambda message: len(message.entries)),
    m.ForwardRead: (11, attrgetter("context")),
    m.ReadResponse: (12, attrgetter("context")),
    m.RejoinRequest: (13, attrgetter("rejoin")),
    m.RejoinResponse: (14, lambda message: message.rejoin ^ message.index),
}

_HEADS: Final = {of: (kind << 50, about) for of, (kind, about) in _ABOUT.items()}
NAMES: Final = {kind: of.__name__ for of, (kind, _) in _ABOUT.items()}
_KINDS: Final = {name: kind for kind, name in NAMES.items()}
FILTERED: Final = {_KINDS.get(name, OTHER_KIND): name for name in MESSAGES}
"""These are the names by which a filter fault selects a kind of message."""


def name_of(message: Any) -> int:
    """Return a number below 2**56 that identifies a message by its kind, its term and its main
    fields."""
    head, about = _HEADS[type(message)]
    term: int = message.term
    return head | (term & 0xFFFF) << 34 | about(message) & 0x3FFFFFFFF


def kind_of(name: int) -> str:
    """Return the kind of a message, given the number that `name_of` returned for it."""
    return NAMES.get(name >> 50, "a message between members")
