"""A declaration decides which levels accept a command and its fields, and how urgent it is."""

from typing import Annotated, NamedTuple

import pytest

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import encode_group
from quorker_core.jobs.commands.bounds import BadCommand, Name, Reason
from quorker_core.jobs.commands.urgency import fits_full_disk, is_urgent, may_overtake
from quorker_core.jobs.kernel.handlers import handles
from quorker_core.jobs.levels import LEVELS, NEWEST


@pytest.fixture
def greet():
    @c.declare(999, level=4)
    class Greet(c.Command):
        name: Name
        reason: Annotated[Reason, c.FromLevel(5)] = ""

    yield Greet
    del c.COMMANDS[999]


def decoded_at(level, command):
    return c.decode_at(level, c.encode(command), c.commands_at(level))


def test_command_is_unknown_below_the_level_that_added_it(greet):
    assert decoded_at(4, greet("ann")) == greet("ann")
    with pytest.raises(BadCommand, match="its number is not known here"):
        decoded_at(3, greet("ann"))


def test_format_level_refuses_a_field_that_was_added_in_a_later_level(greet):
    command = greet("ann", "why")
    with pytest.raises(BadCommand, match="Greet: has 2 fields, not 1 to 1"):
        decoded_at(4, command)
    assert decoded_at(5, command) == c.decode(c.encode(command)) == command


def test_field_added_in_a_later_level_must_come_last_and_have_a_default():
    class Misplaced(NamedTuple):
        later: Annotated[Name, c.FromLevel(5)] = ""
        name: Name = ""

    class Required(NamedTuple):
        later: Annotated[Name, c.FromLevel(5)]

    for record in (Misplaced(), Required("x")):
        with pytest.raises(TypeError, match="must come last and have defaults"):
            c.to_wire(record)


@pytest.mark.parametrize("level", sorted(set(LEVELS) - {NEWEST}))
def test_every_older_format_level_refuses_fields_of_the_next_level(level):
    """Only the newest level may use `decode` without `decode_at`."""

    class Later(NamedTuple):
        name: Annotated[Name, c.FromLevel(level + 1)] = ""

    with pytest.raises(BadCommand, match="has 1 fields"):
        LEVELS[level].decode([999, "x"], {999: Later})


def test_each_command_of_a_level_has_exactly_one_handler():
    assert all(rules.handlers.keys() == rules.commands.keys() for rules in LEVELS.values())
    with pytest.raises(ValueError, match="DeleteJob already has a handler at level 3"):
        handles(c.DeleteJob)(lambda *_: None)


def test_two_commands_cannot_have_the_same_number():
    with pytest.raises(ValueError, match="Twin cannot have number 74: DeleteJob has it"):
        c.declare(74)(type("Twin", (c.Command,), {}))


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        (c.RequeueJob("j"), (False, False, False)),
        (c.DeleteJob("j"), (True, False, False)),
        (c.CancelBatch("0" * 13), (True, False, False)),
        (c.SetLimits((5,)), (True, False, False)),
        (c.SetQueuePaused("q", False), (True, False, False)),
        (c.CloseSession(), (True, True, False)),
        (c.CompleteJob("j", 1), (True, True, True)),
    ],
)
def test_urgency_of_a_command_decides_if_it_may_use_a_full_disk_or_overtake_others(command, expected):
    group = encode_group(1, 0, [(1, c.encode(command))])
    assert (fits_full_disk(group), is_urgent(group), may_overtake(command.OP)) == expected
