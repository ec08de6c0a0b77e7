"""Shows the oracle `Replies` what the callers in real processes are told."""

from contextlib import AbstractContextManager
from functools import partial
from unittest.mock import patch

from quorker_core.session import SessionConfig
from quorker_sim.cases.faults import FaultKind
from quorker_sim.oracles.replies import Answer, CheckedSession
from quorker_sim.stack_engine.process import Process
from quorker_sim.stack_engine.stack import Stack
from quorker_transport.machine import this_machine


def checked_sessions(stack: Stack) -> AbstractContextManager[object]:
    """Return a context in which each new session, of a client or of a member, is checked."""
    return patch("quorker_transport.client.session_driver.ClientSession", partial(_session, stack))


def _session(stack: Stack, config: SessionConfig, nonce: int, now_ms: int) -> CheckedSession:
    process = this_machine().devices
    assert isinstance(process, Process)
    session = CheckedSession(config, nonce, now_ms)
    session.who = process.name
    session.on_answer = partial(_check, stack, process)
    return session


def _check(stack: Stack, process: Process, answer: Answer) -> None:
    """Check an answer. A member whose memory a fault has changed may answer wrongly until it stops
    (C5). A reply may arrive after its cluster was replaced by a restored one."""
    if process.is_dead or f"fault {FaultKind.DIVERGE}" in stack.world.sometimes:
        return
    if not stack.log.replies.has_reply(answer.call):
        process.on_io()  # A member answers its own callers before it sends or writes anything.
    answering = (log for log in reversed(stack.logs) if log.replies.has_reply(answer.call))
    with process.judging():
        next(answering, stack.log).replies.on_answer(answer)
