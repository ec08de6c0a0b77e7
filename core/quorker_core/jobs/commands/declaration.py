"""Declares commands: `@declare` states everything that clients and members need to know about them.

    @declare(101, level=4)
    class EditJob(Command):
        job_id: JobId
        args: Args

A field that a later level adds comes last, has a default, and names that level:

        reason: Annotated[Reason, FromLevel(5)] = ""
"""

from collections.abc import Callable
from enum import IntEnum
from typing import ClassVar, dataclass_transform

from quorker_core.frozen import record
from quorker_core.jobs.commands import bounds


class Urgency(IntEnum):
    """Says whether a member accepts a command despite overload or a nearly full disk. A command
    with a higher value is accepted wherever one with a lower value is.

    Refusing a completion or a renewal would make jobs run twice, while refusing a new job only
    makes its caller wait.
    """

    NORMAL = 0
    """An overloaded leader and a member with a nearly full disk refuse the command."""
    CLEANUP = 1
    """The command is small and helps to free space, so a nearly full disk accepts it."""
    SESSION = 2
    """The command opens or ends sessions. An overloaded leader accepts it, too."""
    REPORT = 3
    """The command ends or renews a lease. It may also overtake older commands of its session."""


class Command:
    """A command is a record in the replicated log. `declare` sets its class attributes."""

    __slots__ = ()
    OP: ClassVar[int]
    LEVEL: ClassVar[int]
    URGENCY: ClassVar[Urgency]
    MAKES_TOKENS: ClassVar[bool]


COMMANDS: dict[int, type[Command]] = {}
"""Maps wire numbers to commands. Import it from `catalogue`, which loads every declaration."""


@dataclass_transform(frozen_default=True)
def declare[CommandT: Command](
    number: int,
    *,
    level: int = bounds.FIRST_LEVEL,
    urgency: Urgency = Urgency.NORMAL,
    makes_tokens: bool = False,
) -> Callable[[type[CommandT]], type[CommandT]]:
    """Make a class a frozen record, and register it as a command.

    `number` identifies the command in the log and never changes. `level` is the first format level
    that accepts the command. Set `makes_tokens` if the command creates ids or fencing tokens. A log
    entry can create only a limited number of those, so the command is refused with `entry_full`
    when few are left.
    """

    def register(cls: type[CommandT]) -> type[CommandT]:
        if number in COMMANDS:
            raise ValueError(
                f"{cls.__name__} cannot have number {number}: {COMMANDS[number].__name__} has it"
            )
        cls.OP = number
        cls.LEVEL = level
        cls.URGENCY = urgency
        cls.MAKES_TOKENS = makes_tokens
        declared = record(cls)
        COMMANDS[number] = declared
        return declared

    return register
