"""Nothing but an acknowledged command moves the deadline of a lease (T3).

The cluster counts a lease from when it applies a command. Any other sign of life, such as a ping
during an upload, would let a holder continue after the cluster has given its jobs to another.
"""

import inspect
from random import Random

import msgpack
import pytest

from quorker_core.jobs.commands.catalogue import KeepAlive
from quorker_core.raft.effects import DropReason
from quorker_core.session import ClientSession, SessionConfig, SessionState
from quorker_core.session_terms import LEASE_SHARE

TTL_MS = 10_000
REPLIES = (0, None), (0, True), (1, "stale_token", "")


class Caller:
    """Calls a session, and notes when each command and each opening first left it."""

    def __init__(self, seed):
        self.draw = Random(seed)
        self.now_ms = 0
        self.session = ClientSession(SessionConfig("s", TTL_MS, probes=bool(seed % 2)), nonce=1)
        self.first_sent_ms = {}  # by (True, sequence number), or (False, nonce) for an opening
        self.acknowledged_ms = 0  # when the newest acknowledged command was first sent

    def seq(self):
        """Draw one of the commands that were sent last, or an unsent one."""
        sent = [seq for is_command, seq in self.first_sent_ms if is_command]
        return self.draw.choice([*sent[-3:], self.session.next_seq - 1])

    def open(self):
        if self.session.state in (SessionState.CLOSED, SessionState.LOST):
            self.session.open(self.now_ms, self.session.nonce + 1)

    def take_group(self):
        if group := self.session.take_group():
            session_id, _, commands = msgpack.unpackb(group)
            for seq, _ in commands:
                self.first_sent_ms.setdefault((bool(session_id), seq), self.now_ms)

    def on_opened(self):
        sent_ms = self.first_sent_ms.get((False, self.session.nonce))
        if sent_ms is not None:
            if self.session.state is SessionState.OPENING:
                self.acknowledged_ms = sent_ms
            self.session.on_opened(self.session.nonce)

    def on_reply(self):
        seq = self.seq()
        unanswered = self.session.unanswered
        if (True, seq) in self.first_sent_ms:
            self.session.on_reply(seq, self.draw.choice(REPLIES))
        if self.session.unanswered < unanswered:
            self.acknowledged_ms = max(self.acknowledged_ms, self.first_sent_ms[True, seq])

    def on_expired(self):
        self.session.on_reply(self.seq(), (1, "session_expired", ""))

    def call(self, name):
        """Call a method, with arguments that are drawn by the names of its parameters."""
        if hasattr(self, name):
            return getattr(self, name)()
        arguments = {
            "now_ms": self.now_ms,
            "at_ms": self.now_ms,
            "deadline_ms": self.now_ms + self.draw.choice([100, TTL_MS]),
            "retry_after_ms": self.draw.choice([0, 500]),
            "seq": self.seq(),
            "seqs": [self.seq()],
            "command": KeepAlive(),
            "resolve": None,
            "on_late": lambda *_: None,
            "reason": self.draw.choice(list(DropReason)).name,
            "leader": 1,
        }
        method = getattr(self.session, name)
        return method(*(arguments[each] for each in inspect.signature(method).parameters))


METHODS = [name for name, _ in inspect.getmembers(ClientSession, inspect.isfunction) if name[0] != "_"]
PROGRESS = ["open", "on_opened", "take_group", "tick", "submit", "on_reply"]


@pytest.mark.parametrize("method", [*METHODS, "on_expired"])
def test_deadline_follows_only_the_first_sending_of_an_acknowledged_command(method):
    """A new method of the session is tested too. `Caller.call` must know its parameters."""
    for seed in range(4):
        caller = Caller(seed)
        deadlines = set()
        for _ in range(300):
            caller.now_ms += caller.draw.choice([1, 50, 1_500])
            caller.session.now_ms = caller.now_ms
            name = caller.draw.choice([method, *3 * PROGRESS, caller.draw.choice(METHODS)])
            caller.call(name)
            expected = caller.acknowledged_ms + int(TTL_MS * LEASE_SHARE)
            assert caller.session.lease_deadline_ms == expected, f"after {name}, with seed {seed}"
            deadlines.add(expected)
        assert len(deadlines) > 3, "commands were acknowledged"
