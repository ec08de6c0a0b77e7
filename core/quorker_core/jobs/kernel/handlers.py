"""Registers the function that applies each command.

A handler takes the store and a decoded command, and returns the reply. It either refuses the
command before changing anything, or applies all of it.
"""

from collections.abc import Callable
from typing import Final, TypeAlias

from quorker_core.jobs.commands.declaration import Command
from quorker_core.jobs.commands.outcome import Reply

Handler: TypeAlias = Callable[..., Reply]

_registered: Final[dict[tuple[int, int], Handler]] = {}  # by first format level and wire number


def handles[HandlerT: Handler](
    *commands: type[Command], from_level: int = 0
) -> Callable[[HandlerT], HandlerT]:
    """Register a function as the handler of commands, from the format level that introduces each
    command.

    With `from_level`, the function replaces the earlier handler at that level and above.
    """

    def register(handler: HandlerT) -> HandlerT:
        for command in commands:
            key = max(from_level, command.LEVEL), command.OP
            if _registered.setdefault(key, handler) is not handler:
                raise ValueError(f"{command.__name__} already has a handler at level {key[0]}")
        return handler

    return register


def handlers_at(level: int) -> dict[int, Handler]:
    """Return the command handlers of a format level, by the command's wire number. Only handlers in
    modules that have been imported are found."""
    return {op: handler for (first, op), handler in sorted(_registered.items()) if first <= level}
