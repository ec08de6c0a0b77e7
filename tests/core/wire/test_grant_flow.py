"""Grants cross a link at its pace, and other messages wait for little."""

from collections import deque

import pytest

from quorker_core.jobs.commands.new_job import JobGrant
from quorker_core.jobs.commands.outcome import Cancellation, Notice
from quorker_core.wire.grant_flow import PART, WINDOW_BYTES_MIN, NoticeReceiver, NoticeSender
from quorker_core.wire.notices import GRANT_KINDS, grants_in
from quorker_core.wire.records import unpack
from quorker_core.wire.requests import GrantsReceived

SLOW = 25_000  # bytes a second
FAST = 100_000_000


def grant(token, size=60_000, session=1):
    args = bytes([token % 256]) * size
    return Notice(session, "job", JobGrant(f"{token:013}", token, "default", "send", args, 1, 0, 0, 1))


def cancel(token):
    return Notice(1, "cancel", Cancellation(token, f"{token:013}", "deleted"))


class Link:
    """Carries the messages of a sender to a receiver, and the confirmations back."""

    def __init__(self, rate, round_trip_ms=2):
        self.sender, self.receiver = NoticeSender(-round_trip_ms), NoticeReceiver()
        self.rate, self.round_trip_ms = rate, round_trip_ms
        self.now_ms = self.busy_ms = self.longest_wait_ms = 0
        self.grants, self.events = [], []
        self._flying = deque()
        self.sender.on_received(GrantsReceived(0), 0)

    def send(self, *notices):
        self.sender.add(notices)
        while message := self.sender.take(int(self.now_ms)):
            self.busy_ms = max(self.busy_ms, self.now_ms) + 1000 * len(message.payload) / self.rate
            self.longest_wait_ms = max(self.longest_wait_ms, self.busy_ms - self.now_ms)
            self._flying.append((self.busy_ms + self.round_trip_ms, message))

    def finish(self):
        while self._flying:
            self.now_ms, message = self._flying.popleft()
            if whole := self.receiver.joined(message):
                self._note(whole.kind, unpack(whole.payload))
            if received := self.receiver.take_confirmation():
                self.sender.on_received(received, int(self.now_ms))
                self.send()
        assert not self.sender

    def _note(self, kind, payload):
        if kind in GRANT_KINDS:
            self.grants += grants_in(kind, payload)
            self.events += [each.token for each in grants_in(kind, payload)]
        else:
            self.events.append((kind, payload[0]))


@pytest.mark.parametrize("round_trip_ms", [2, 600])
@pytest.mark.parametrize(("count", "size"), [(1_000, 900), (300, 4_000), (20, 60_000), (1, 1_000_000)])
def test_slow_link_stays_busy_and_an_answer_waits_for_under_two_seconds(round_trip_ms, count, size):
    link, notices = Link(SLOW, round_trip_ms), [grant(token, size) for token in range(1, count + 1)]
    link.send(*notices)
    link.finish()
    assert link.grants == [each.payload for each in notices]
    assert link.longest_wait_ms < 2_000
    assert link.now_ms < 1.15 * 1000 * count * size / SLOW


@pytest.mark.parametrize(("round_trip_ms", "round_trips"), [(2, 13), (100, 13), (600, 8), (1_200, 8)])
def test_window_of_a_fast_link_grows_with_each_round_trip(round_trip_ms, round_trips):
    link = Link(FAST, round_trip_ms)
    link.send(*(grant(token) for token in range(1, 501)))
    link.finish()
    assert link.now_ms < 1000 * 500 * 60_000 / FAST + round_trips * round_trip_ms


@pytest.mark.parametrize("round_trip_ms", [100, 300, 600])
@pytest.mark.parametrize("rate", [SLOW, 3 * SLOW, 10 * SLOW, 40 * SLOW])
def test_growing_window_does_not_overshoot_a_distant_link(round_trip_ms, rate):
    link = Link(rate, round_trip_ms)
    link.send(*(grant(token) for token in range(1, 201)))
    link.finish()
    assert link.longest_wait_ms < 2_000
    assert link.now_ms < 1.05 * 1000 * 200 * 60_000 / rate + 4 * round_trip_ms


def test_window_is_small_again_after_a_pause():
    link = Link(FAST)
    link.send(*(grant(token) for token in range(1, 101)))
    link.finish()
    link.now_ms += 1_000
    link.rate = SLOW
    link.send(*(grant(token) for token in range(101, 111)))
    link.finish()
    assert link.longest_wait_ms < 2_000


def test_cancellation_follows_a_grant_that_has_begun_and_replaces_one_that_waits():
    link = Link(SLOW)
    link.send(grant(2), grant(3), grant(4))
    link.send(cancel(3), cancel(2), cancel(1))
    link.finish()
    assert link.events == [("cancel", 3), ("cancel", 1), 2, ("cancel", 2), 4]


def test_grants_of_an_ended_session_do_not_delay_those_of_the_next():
    link = Link(SLOW)
    link.send(grant(1), grant(2), grant(3))
    link.send(Notice(1, "session_closed", "expired"), grant(4, session=2))
    link.finish()
    assert [each.token for each in link.grants] == [1, 4]


def test_client_that_confirms_nothing_gets_only_the_smallest_window():
    sender = NoticeSender(0)
    sender.add([grant(token, 10 * WINDOW_BYTES_MIN) for token in (1, 2, 3)])
    assert sum(len(each.payload) for each in iter(lambda: sender.take(0), None)) == WINDOW_BYTES_MIN


def test_confirmation_of_more_than_was_sent_opens_no_window():
    sender = NoticeSender(0)
    sender.on_received(GrantsReceived(1 << 50), 0)
    sender.add([grant(1)])
    messages = [*iter(lambda: sender.take(0), None)]
    assert {each.kind for each in messages} == {PART}
    assert sum(len(each.payload) for each in messages) == WINDOW_BYTES_MIN
