"""No log entry, and no round of applying, has much more work than one large command."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import decode_group, encode_group
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.store import JobStore
from quorker_core.member.effects import EntryApplied
from quorker_core.member.entry_work import COMMAND_WORK, ENTRY_WORK_MAX, take_commands, work_of
from quorker_core.member.replica import Replica
from tests.support.lone_store import LoneStore

pytestmark = pytest.mark.slow

JOB = c.NewJob("task")


def submit_together(cluster, commands):
    """Send the commands in as few groups as a client does. Return their values, and how many
    changes or replies each call of `drain` has made on any member."""
    values, rounds, drain = [], [], Replica.drain

    def counting_drain(replica):
        order, effects = replica.store.order, drain(replica)
        replies = sum(len(each.outcome.replies) for each in effects if isinstance(each, EntryApplied))
        rounds.append(max(replica.store.order - order, replies))
        return effects

    for command in commands:
        cluster.sessions[2].submit(command, cluster.now_ms, 10**9, lambda value, _: values.append(value))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Replica, "drain", counting_drain)
        cluster.settle()
    assert len(values) == len(commands)
    return values, rounds


def test_concurrent_bulk_enqueues_get_entries_of_their_own_and_keep_their_order(cluster):
    values, rounds = submit_together(cluster, [c.EnqueueJobs((JOB,) * 600)] * 10)
    ids = [job_id for value in values for job_id in value]
    assert (len(ids), sorted({*ids})) == (6000, ids)
    assert max(rounds) == 2 * 600  # Each job is created and put into its queue.


def test_entry_has_a_bounded_number_of_small_commands(cluster):
    _, rounds = submit_together(cluster, [c.IncrementCounter("c", 1)] * 3000)
    assert max(rounds) <= ENTRY_WORK_MAX
    assert cluster.replicas[3].store.query("counter", {"key": "c"}) == 3000


def test_short_commands_that_change_many_jobs_are_spread_over_entries(cluster):
    batches, _ = submit_together(cluster, [c.EnqueueBatch("b", (JOB,) * 400)] * 8)
    values, rounds = submit_together(cluster, [c.CancelBatch(batch[0]) for batch in batches])
    assert [cancelled for cancelled, _ in values] == [400] * 8
    assert max(rounds) <= ENTRY_WORK_MAX


def test_estimate_counts_what_a_command_changes_beyond_what_it_lists():
    lone = LoneStore(careful=False)
    lone.enqueue(*[JOB] * 300)
    worker = lone.worker("default", slots=200)
    for _ in range(600):
        lone.do(c.InsertToList("list", "item"))
    step = c.WriteStep("id", 1, c.StepRecord("place", "done"), c.EnqueueJobs((JOB,) * 70))
    expected = {
        c.CloseSession(): 200,
        c.ReplaceSessions(): 0,
        c.RemoveFromList("list", "item"): 3,
        c.Maintain(1000): 500,
        c.CancelBatch("unknown"): 0,
        c.CompleteJobs((1, 2), (b"", b"")): 2,
        step: COMMAND_WORK + 70,
    }
    assert {each: work_of(lone.store, worker, c.encode(each)) - COMMAND_WORK for each in expected} == expected


def test_store_at_its_limit_of_queues_takes_fewer_commands_in_one_entry():
    lone = LoneStore(StoreLimits(max_queues=1000), careful=False)
    group = encode_group(7, 0, [(seq, c.encode(c.EnqueueJobs((JOB,)))) for seq in range(300)])
    assert not take_commands(lone.store, group, ENTRY_WORK_MAX, is_first=True).rest
    lone.enqueue(*(c.NewJob("task", queue=f"q{number}") for number in range(1000)))
    taken = take_commands(lone.store, group, ENTRY_WORK_MAX, is_first=True).taken
    assert len(decode_group(taken).commands) == 125


WIRE = st.recursive(st.none() | st.integers(0, 150) | st.text(max_size=2), st.lists, max_leaves=12)


@given(st.lists(WIRE, min_size=1, max_size=6), st.integers(0, 12), st.booleans())
def test_parts_of_a_group_have_all_its_commands_in_order(wires, room, is_first):
    group = encode_group(7, 3, [*enumerate(wires)])
    taken, work, rest = take_commands(JobStore(), group, room, is_first=is_first)
    parts = [decode_group(each) for each in (taken, rest) if each]
    assert {part[:2] for part in parts} == {(7, 3)}
    assert [each for part in parts for each in part.commands] == decode_group(group).commands
    assert taken or not is_first
    assert work <= room or (is_first and len(parts[0].commands) == 1)


@given(st.binary(max_size=12).map(lambda tail: b"\x93\x01\x00\x92" + tail) | st.binary(max_size=12))
def test_malformed_group_is_passed_on_whole(group):
    assert take_commands(JobStore(), group, ENTRY_WORK_MAX, is_first=True)[::2] == (group, b"")
