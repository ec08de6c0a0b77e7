"""Defines the events of a story, and the typed data from which their texts are made.

Code that chooses or follows events reads their fields: `lane`, `kind`, `details`, `data`, `traits`
and `about`. Only code that prints reads the words, so rewording an event changes nothing else.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import Flag, StrEnum, auto
from functools import cached_property
from typing import Any, Final, NamedTuple, TypeAlias

from quorker_sim.cases.fault_words import FaultStart
from quorker_sim.world.process_ids import ProcessId
from quorker_sim.world.text import Tag, Text, Value, lane, tagged_parts, values_in
from quorker_sim.world.violation import About, Reference

Detail: TypeAlias = int | str | list[str]

NOTHING: Final = 0  # means "no event"; event numbers begin at 1
NEMESIS: Final = "nemesis"
RUN: Final = "run"
LOG: Final = "log"  # the diagram's row for the decisions of the replicated state machine


def is_process(name: str) -> bool:
    """Return whether a lane is that of a member, a host of a protocol or a client."""
    return (lane := ProcessId(name)).is_member or lane.is_client


class EventKind(StrEnum):
    """Names the kind of an event. SEND and DELIVER cover all messages, both between members and to
    clients."""

    SEND = "send"
    DELIVER = "deliver"
    TIMER = "timer"
    PERSIST = "persist"
    DURABLE = "durable"
    DISK_FAILED = "disk failed"
    TERM = "term"
    ROLE = "role"
    COMMIT = "commit"
    APPLY = "apply"
    CONFIG = "config"
    SNAPSHOT = "snapshot"
    READ = "read"
    OPERATION = "operation"
    HOLD = "hold"
    LET_GO = "let go"
    DECISION = "decision"
    START = "start"
    CRASH = "crash"
    PAUSE = "pause"
    RESUME = "resume"
    FAULT = "fault"
    FAULT_END = "fault end"
    PHASE = "phase"
    NOTE = "note"
    VIOLATION = "violation"


class Trait(Flag):
    """Tells apart the events of one kind."""

    PLANNED = auto()  # The case asks a process to perform an operation.
    READ = auto()
    MEMBERSHIP = auto()
    OPERATOR_BEGINS = auto()  # a backup, a restore or a change of the members
    RESTORE = auto()
    ENQUEUE = auto()
    ANSWER = auto()  # A client's command returns.
    JOB_START = auto()
    ENTRY = auto()  # The first member commits an entry.
    SNAPSHOT = auto()  # A member receives a snapshot.
    DAMAGE = auto()  # A fault has damaged a disk.
    DEATH = auto()  # The words say that the process dies.
    DEATH_IN_RECOVERY = auto()
    EXIT = auto()  # The process ends without a crash.
    LOGGED = auto()
    PRINTED = auto()
    ERROR = auto()
    STATEMENT = auto()  # of SQL or Redis
    BEGIN = auto()  # The statement only begins a transaction.
    COMMIT = auto()
    STORAGE = auto()  # a statement of the storage API
    POLL = auto()  # Such a statement changes no data.
    WAIT = auto()  # The statement waits for a lock.
    NOTIFICATION = auto()


NO_TRAIT: Final = Trait(0)


class Note(NamedTuple):
    """Holds the words of an event with its traits. The trace puts `prefix` before the words."""

    words: str
    traits: Trait = NO_TRAIT
    prefix: str = ""

    @property
    def text(self) -> str:
        return Text(self.prefix, self.words) if self.prefix else self.words


REJOINS: Final = "may have forgotten something, so it does not vote until it has caught up"
ENDS: Final = Note("ends", Trait.EXIT)
STOPS: Final = Note("stops", Trait.EXIT)
CRASHES: Final = Note("crashes")


class Message(NamedTuple):
    """Describes a message that a process sends to `peer`, or that arrives from there. `body` is
    the decoded message, and `fate` says why it has no effect."""

    peer: str
    words: str
    body: object = None
    is_arrival: bool = False
    fate: str = ""

    @property
    def text(self) -> str:
        arrow = "<- " if self.is_arrival else "-> "
        fate = f"  ({self.fate})" if self.fate else ""
        return Text(arrow, lane(self.peer), " ", self.words, fate)

    def arriving_from(self, sender: str) -> Message:
        return Message(sender, self.words, self.body, is_arrival=True)


class FileChange(NamedTuple):
    """Describes a write or a sync of a user's program. `synced` has the words for a write together
    with its sync, and is empty for all else."""

    words: str
    path: str
    synced: str = ""

    @property
    def text(self) -> str:
        return self.words


EventData: TypeAlias = Note | Message | FileChange | FaultStart


@dataclass
class StoryEvent:
    """Describes one event of a story. Its `lane` is a row of the diagram: n1 is a member, d1 its
    disk and c1 a client. `causes` has event numbers.

    The fields have only Python's own types, so that users can serialize them. The typed `data` and
    the `tagged_text` are further attributes.
    """

    number: int
    at_ns: int
    lane: str
    kind: EventKind
    text: str
    causes: tuple[int, ...] = ()
    details: dict[str, Detail] = field(default_factory=dict[str, Detail])

    @property
    def process(self) -> ProcessId:
        """Return the lane as an id. The field is a plain string, which any library can encode."""
        return ProcessId(self.lane)

    def __post_init__(self) -> None:
        self.lane = str(self.lane)
        self.data: EventData | None = None
        self.tagged_text, self.text = self.text, str(self.text)
        self.tagged_details = {name: each for name, each in self.details.items() if isinstance(each, Text)}
        self.details.update((name, str(each)) for name, each in self.details.items() if isinstance(each, str))

    def changed(self, **fields: Any) -> StoryEvent:
        """Like `dataclasses.replace`, but keep the data and the tags."""
        copy = replace(self, **{"text": self.tagged_text, **fields})
        copy.data = self.data
        copy.tagged_details = self.tagged_details
        return copy

    @property
    def traits(self) -> Trait:
        return self.data.traits if isinstance(self.data, Note) else NO_TRAIT

    @property
    def words(self) -> str:
        """Return the text without a prefix, such as a message's peer or a fault's kind."""
        return self.tagged_text if self.data is None else self.data.words

    @property
    def peer(self) -> str:
        """Return the process at the other end of a message, or ""."""
        return self.data.peer if isinstance(self.data, Message) else ""

    @property
    def body(self) -> object:
        """Return the decoded message, or None."""
        return self.data.body if isinstance(self.data, Message) else None

    @cached_property
    def about(self) -> frozenset[Reference]:
        """Return the jobs, tokens, processes and other things that the event concerns."""
        return things_in(self.tagged_text)

    def number_in(self, name: str) -> int:
        """Return a detail that is a number, or 0."""
        value = self.details.get(name)
        return value if isinstance(value, int) else 0

    def text_in(self, name: str) -> str:
        """Return a detail that is a text, with its tags, or ""."""
        return self.tagged_details.get(name) or str(self.details.get(name, ""))

    def values(self, *tags: Tag) -> list[Value]:
        """Return the values with these tags that the event names, in their order."""
        return values_in(self.tagged_text, *tags)

    def describe(self, data: EventData) -> None:
        """Replace the data, when more has become known about the event."""
        self.data = data
        self.tagged_text = data.text
        self.text = str(self.tagged_text)


_THINGS: Final[Mapping[Tag | None, str]] = {
    **{tag: tag.value for tag in Tag if tag.value in About.__optional_keys__},
    Tag.BATCH: Tag.JOB.value,
    Tag.NAME: Tag.KEY.value,
    Tag.NUMBER: Tag.NUMBER.value,
}


def things_in(text: str) -> frozenset[Reference]:
    """Return the things that a text names, in the form of a violation's subjects."""
    return frozenset((_THINGS[part.tag], part.value) for part in tagged_parts(text) if part.tag in _THINGS)
