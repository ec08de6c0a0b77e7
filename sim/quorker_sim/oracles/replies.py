"""Checks that each caller is told what the store has replied to its own command [C1, C3].

The reference model judges the replies in the log. This oracle judges their way to the caller, on
both engines, because each session of a client is a `CheckedSession`:

* A result or a refusal equals the store's first reply to that number of that session.
* The log has the caller's own command under that number.
* A command that has failed with `NotApplied` never succeeds in the log, before or afterwards.
"""

from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple, TypeAlias

from quorker_core.errors import NotApplied, QuorkerError, Rejected
from quorker_core.jobs.commands.catalogue import CloseSession, Command, encode
from quorker_core.jobs.commands.outcome import ApplyResult, Reply
from quorker_core.packing import Decoded, new_packer
from quorker_core.session import ClientSession, SessionConfig, SessionState
from quorker_core.session_terms import Resolve
from quorker_sim.cluster.stories.words import format_result
from quorker_sim.stories.foreign_text import JOB
from quorker_sim.world.violation import Violation, call_of

WRONG: Final = "answers have a place [C1]"
DISHONEST: Final = "honest refusal [C3]"
Call: TypeAlias = tuple[int, int]  # a session and a sequence number


class Answer(NamedTuple):
    """Holds what a caller is told about its command."""

    who: str
    call: Call
    command: Command
    value: Decoded
    error: QuorkerError | None


def _reply_told(value: Decoded, error: QuorkerError | None) -> Reply | None:
    """Return the reply that an answer stands for, or None if it claims no reply."""
    if isinstance(error, Rejected):
        return (1, error.reason, error.detail)
    return (0, value) if error is None else None


class Replies:
    """Keeps the store's replies, and compares the answers of callers with them."""

    def __init__(self) -> None:
        self._pack = new_packer().pack
        self._replies: dict[Call, Reply] = {}
        self._entries: dict[Call, bytes] = {}  # the data of the first entry that has the command
        self._denied: dict[Call, Answer] = {}

    def on_entry(self, data: bytes, outcome: ApplyResult) -> None:
        for each in outcome.deferred:
            self._entries.setdefault((each.session, each.sequence), data)
        for session, seq, reply in outcome.replies:
            call = session, seq
            if session and call not in self._replies:
                self._replies[call] = reply
                self._entries.setdefault(call, data)
                if call in self._denied:
                    self._check_denial(self._denied[call])

    def has_reply(self, call: Call) -> bool:
        return call in self._replies

    def on_answer(self, answer: Answer) -> None:
        if told := _reply_told(answer.value, answer.error):
            self._check_reply(answer, told)
        elif isinstance(answer.error, NotApplied):
            self._denied[answer.call] = answer
            self._check_denial(answer)

    def _check_reply(self, answer: Answer, told: Reply) -> None:
        reply = self._replies.get(answer.call)
        if reply is None:
            raise _violation(WRONG, answer, format_result(told), "no member has applied it")
        if self._pack((answer.call[1], encode(answer.command))) not in self._entries[answer.call]:
            raise _violation(WRONG, answer, format_result(told), "that is the reply to another command")
        if self._pack(told) != self._pack(reply):  # The wire turns tuples into lists.
            raise _violation(WRONG, answer, format_result(told), f"the store gave {format_result(reply)}")

    def _check_denial(self, answer: Answer) -> None:
        reply = self._replies.get(answer.call)
        if reply is not None and not reply[0]:
            truth = f"the store gave {format_result(reply)}"
            raise _violation(DISHONEST, answer, type(answer.error).__name__, truth)


def _violation(oracle: str, answer: Answer, told: str, truth: str) -> Violation:
    call = call_of(*answer.call)
    problem = f"{answer.who} gets {told} for its {type(answer.command).__name__}, but {truth}"
    return Violation(oracle, problem, call=call, who=answer.who, job=JOB.findall(problem))


class CheckedSession(ClientSession):
    """Behaves as a `ClientSession`, but shows each answer to `on_answer` before its caller gets it.

    It replaces a callback only after the session has stored it, because the session recognizes its
    own callbacks.
    """

    def __init__(self, config: SessionConfig, nonce: int, now_ms: int) -> None:
        super().__init__(config, nonce, now_ms)
        self.who = config.name
        self.on_answer: Callable[[Answer], None] = lambda _: None
        self._commands: dict[int, Command] = {}  # those whose callers wait

    def submit(self, command: Command, now_ms: int, deadline_ms: int, resolve: Resolve | None) -> int:
        seq = super().submit(command, now_ms, deadline_ms, resolve)
        if resolve is not None:
            self._commands[seq] = command
            self._outstanding[seq].resolve = partial(self._tell, seq, command, resolve)
        return seq

    def follow(self, seq: int, on_late: Resolve) -> None:
        if seq in self._commands:
            on_late = partial(self._tell, seq, self._commands[seq], on_late)
        super().follow(seq, on_late)

    def _tell(
        self, seq: int, command: Command, resolve: Resolve, value: Decoded, error: QuorkerError | None
    ) -> None:
        self._commands.pop(seq, None)
        is_closed_anyway = type(command) is CloseSession and self.state is SessionState.LOST
        if not is_closed_anyway:
            self.on_answer(Answer(self.who, (self.session_id, seq), command, value, error))
        resolve(value, error)
