"""A caller must be told what the store has replied to its own command."""

import pytest

from quorker_core.errors import NotApplied, Rejected, Unknown
from quorker_core.jobs.commands.catalogue import DeleteJob, encode
from quorker_core.jobs.commands.outcome import ApplyResult
from quorker_core.packing import packb
from quorker_sim.oracles.replies import Answer, Replies
from quorker_sim.world.violation import Violation

COMMAND = DeleteJob("a")
REFUSAL = (1, "no_job", "it is gone")


def apply(replies, reply):
    replies.on_entry(packb([7, 0, [[1, encode(COMMAND)]]]), ApplyResult([(7, 1, reply)]))


def tell(replies, value=None, error=None, command=COMMAND):
    replies.on_answer(Answer("c1", (7, 1), command, value, error))


@pytest.mark.parametrize(
    ("reply", "value", "error"),
    [
        ((0, ("a", 1)), ["a", 1], None),
        (REFUSAL, None, Rejected(*REFUSAL[1:])),
        (REFUSAL, None, NotApplied("too late")),
        ((0, True), None, Unknown("too late")),
    ],
)
def test_true_answer_is_accepted_although_a_late_copy_got_another_reply(reply, value, error):
    replies = Replies()
    apply(replies, reply)
    apply(replies, (1, "stale_sequence", ""))
    tell(replies, value, error)
    assert replies.has_reply((7, 1))


@pytest.mark.parametrize(
    ("reply", "value", "error"),
    [
        ((0, True), False, None),
        ((0, True), 1, None),
        ((0, True), None, Rejected(*REFUSAL[1:])),
        (REFUSAL, None, None),
        (REFUSAL, None, Rejected("no_job", "another one is gone")),
    ],
)
def test_answer_that_differs_from_the_reply_is_rejected(reply, value, error):
    replies = Replies()
    apply(replies, reply)
    with pytest.raises(Violation, match=r"^answers have a place.*but the store gave"):
        tell(replies, value, error)


def test_answer_without_a_reply_to_its_own_command_is_rejected():
    replies = Replies()
    with pytest.raises(Violation, match="no member has applied it"):
        tell(replies, value=True)
    apply(replies, (0, True))
    with pytest.raises(Violation, match="the reply to another command"):
        tell(replies, value=True, command=DeleteJob("b"))


def test_command_must_not_succeed_before_or_after_it_is_called_not_applied():
    replies = Replies()
    tell(replies, error=NotApplied("refused"))
    with pytest.raises(Violation, match=r"^honest refusal"):
        apply(replies, (0, True))
    with pytest.raises(Violation, match=r"^honest refusal"):
        tell(replies, error=NotApplied("refused"))
