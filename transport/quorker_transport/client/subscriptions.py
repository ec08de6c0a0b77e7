"""Makes the last subscription of a session the one that stays in effect."""

from collections.abc import Callable
from functools import partial

from quorker_core.errors import QuorkerError
from quorker_core.jobs.commands.catalogue import Command
from quorker_core.packing import Decoded
from quorker_core.session_terms import Resolve


class Subscriptions:
    """Repeats the last `Subscribe` command if another one was unanswered at the same time.

    Commands that are in flight together may be applied in any order, because each can be refused
    or lost and sent again. An older subscription would then replace the newer one.
    """

    def __init__(self, submit: Callable[[Command, Resolve], object]) -> None:
        self._submit = submit
        self._unanswered = 0
        self._to_repeat: Command | None = None

    def watch(self, command: Command, resolve: Resolve) -> Resolve:
        """Note a subscription that is being submitted, and return the callback for its answer."""
        if self._unanswered:
            self._to_repeat = command
        self._unanswered += 1
        return partial(self._on_answer, resolve)

    def _on_answer(self, resolve: Resolve, value: Decoded, error: QuorkerError | None) -> None:
        resolve(value, error)  # This may submit a newer subscription.
        self._unanswered -= 1
        if not self._unanswered and (command := self._to_repeat) is not None:
            self._to_repeat = None
            self._submit(command, lambda _value, _error: None)
