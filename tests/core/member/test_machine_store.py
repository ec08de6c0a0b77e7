"""The store of a user's state machine, without a cluster. tests/app/test_machines.py has one."""

import itertools

import pytest

from quorker_core.errors import ConfigurationError, InvalidInput
from quorker_core.jobs.commands.catalogue import encode
from quorker_core.jobs.store import JobStore
from quorker_core.member.hosted_machine import HostedMachine
from quorker_core.member.machine_store import check_machine, store_type
from quorker_core.member.packed_state import PIECE_BYTES, state_digest
from quorker_core.member.reads import Wait, Waits
from quorker_core.member.replica import Replica
from quorker_core.member.restore import placeholder_for
from quorker_core.member.state_machine import (
    CHANGE_MARK,
    MACHINE_LEVEL,
    READ_QUERY,
    FireTimer,
    MachineCommand,
    MachineError,
    StateMachine,
    SwitchCode,
    pack_value,
)
from tests.core.member.conftest import config_of, start_of


class Alarm(StateMachine):
    due_ms, rings = 100, 0
    apply = snapshot = restore = lambda *_: None

    def next_timer_ms(self):
        return self.due_ms

    def on_timer(self):
        self.rings += 1


Store = store_type(lambda: HostedMachine(Alarm, print))


def test_timer_waits_while_the_disk_is_full():
    store = Store(level=MACHINE_LEVEL)
    for has_space in (True, False):
        assert (encode(FireTimer()) in store.due(100, 0, has_space=has_space)) == has_space
        assert (store.next_due(has_space=has_space)[0] == 100) == has_space


@pytest.mark.parametrize(("due_ms", "rings"), [(100, 1), (101, 0), (None, 0)])
def test_timer_does_not_fire_if_a_command_has_moved_or_cleared_it(due_ms, rings):
    hosted = HostedMachine(Alarm, pytest.fail)
    hosted.machine.due_ms = due_ms
    hosted.perform(encode(FireTimer()), 100)
    assert hosted.machine.rings == rings


def test_machine_whose_timer_fails_has_no_timer():
    errors = []
    hosted = HostedMachine(Alarm, errors.append)
    hosted.machine.due_ms = "soon"
    assert (hosted.next_timer_ms(), len(errors)) == (None, 1)


def test_switch_to_older_code_is_ignored_and_to_unknown_code_stops_the_member():
    hosted = HostedMachine(Alarm, print)
    for version in (1, 0):
        hosted.perform(encode(SwitchCode(version)), 0)
    assert hosted.version == 1
    with pytest.raises(ConfigurationError, match="needs code_version 2"):
        hosted.perform(encode(SwitchCode(2)), 0)


def test_ctrl_c_while_an_error_is_put_into_words_ends_the_process():
    class WordlessError(Exception):
        def __str__(self):
            raise KeyboardInterrupt

    class Failing(Alarm):
        def apply(self, command):
            raise WordlessError

    with pytest.raises(KeyboardInterrupt):
        HostedMachine(Failing, print).perform(encode(MachineCommand(pack_value(None, "command"))), 0)


def test_snapshot_without_the_machine_is_refused_unless_it_is_a_placeholder():
    assert Store.restore(placeholder_for(JobStore()).snapshot().chunks()).hosted.machine.rings == 0
    with pytest.raises(MachineError, match="left out the state of the machine"):
        Store.restore(JobStore().snapshot().chunks())


def test_queries_of_the_job_store_work_and_a_read_needs_bytes():
    arguments = {"task": "t", "queue": "default"}
    assert Store().query("has_task", arguments) == JobStore().query("has_task", arguments)
    with pytest.raises(InvalidInput, match="must be bytes"):
        Store().query(READ_QUERY, {"query": "text"})


@pytest.mark.parametrize(("index", "is_over"), [("0", False), ("soon", True)])
def test_wait_for_a_change_needs_a_log_index(index, is_over):
    waits = Waits(Replica.start(config_of(1), start_of(1), Store(), 0, 0))
    assert waits.begin(Wait(job_id=CHANGE_MARK + index)) == is_over


@pytest.mark.parametrize("version", [0, 2**31, "1", True])
def test_code_version_must_be_a_positive_whole_number(version):
    with pytest.raises(ConfigurationError, match="use a whole number"):
        check_machine(type("Numbered", (Alarm,), {"code_version": version}))


def test_class_of_a_machine_has_no_log_time():
    assert Alarm.now_ms == 0


@pytest.mark.parametrize("key", [(1, 2), (), type("Frozen", (dict,), {"__hash__": lambda _: 1})()])
def test_state_that_cannot_be_unpacked_never_becomes_a_snapshot(key):
    store, state = Store(), [bytes(3 * PIECE_BYTES), {key: 1}]
    store.hosted.machine.snapshot = lambda: state
    view = store.snapshot()
    with pytest.raises(MachineError, match="snapshot failed with InvalidInput: its result cannot be encoded"):
        [*view.chunks()]
    assert "cannot be encoded" in store.hosted.save_error
    with pytest.raises(InvalidInput, match="cannot be encoded"):
        state_digest(store.hosted.save_unchecked())
    state.pop()
    Store.restore(store.snapshot().chunks())
    assert store.hosted.save_error == ""


def test_digest_of_a_state_is_that_of_earlier_releases():
    state = [7, {"b": [{2: "é", 10: 1.5}] * 20_000, b"a": bytes(200_000), 3: None}]
    assert state_digest(pack_value(state, "state", None)) == "c1d36147405c25e1"


@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("factor", [100, 1j])  # A complex number cannot be saved.
def test_trial_of_a_migration_leaves_data_alone_that_instances_share(factor, fails):
    shared = [5]

    class Euros(Alarm):
        def snapshot(self):
            return shared

        def restore(self, state):
            shared[:] = state

    class Cents(Euros):
        code_version, previous_code = 2, Euros

        def restore(self, state):
            shared[:] = [factor * each for each in state]
            assert not fails

    hosted = HostedMachine(Cents, print)
    assert bool(hosted.try_migration(2)) == (fails or factor == 1j)
    assert (hosted.machine.snapshot(), hosted.machine.code_version, hosted.save_error) == ([5], 1, "")


@pytest.mark.parametrize("is_silent", [False, True])
def test_machine_that_cannot_undo_a_trial_makes_no_further_call(is_silent):
    shared = {"amount": 5}

    class Euros(Alarm):
        def snapshot(self):
            return shared

        def restore(self, state):
            assert is_silent or shared.keys() == state.keys()
            shared.update(state)

    class Currencies(Euros):
        code_version, previous_code = 2, Euros

        def restore(self, state):
            shared.update(state, currency="EUR")

    hosted = HostedMachine(Currencies, print)
    calls = (
        lambda: hosted.try_migration(2),
        lambda: hosted.perform([MachineCommand.OP, pack_value(1, "command", None)], 0),
        lambda: hosted.read(pack_value(None, "query", None), 0),
        hosted.freeze,
    )
    for call in calls:
        with pytest.raises(ConfigurationError, match=r"instances of .* share.*Euros\.restore replace all"):
            call()


def test_snapshot_that_differs_at_every_call_does_not_count_as_damage_by_a_trial():
    calls = itertools.count()

    class Stamped(Alarm):
        def snapshot(self):
            return next(calls)

        def restore(self, state): ...

    newer = type("Newer", (Stamped,), {"code_version": 2, "previous_code": Stamped})
    assert HostedMachine(newer, print).try_migration(2) == ""
