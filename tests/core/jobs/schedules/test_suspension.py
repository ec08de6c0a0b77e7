"""A suspended schedule fires nothing until it is declared again, and then applies `misfire`."""

import pytest

from quorker_core.errors import Rejected
from quorker_core.jobs.commands.catalogue import NewJob, PauseRecurring, SuspendRecurring
from tests.support.lone_store import TICK, LoneStore, declare, every, row, slots


def suspend(lone):
    return lone.do(SuspendRecurring("r", row(lone)["revision"]))


@pytest.mark.parametrize("job", [TICK, NewJob("other")])
@pytest.mark.parametrize(("misfire", "fired"), [("once", [3000]), ("all", [1000, 2000, 3000]), ("skip", [])])
def test_declaration_resumes_a_suspended_schedule_and_applies_misfire(misfire, fired, job):
    lone = LoneStore()
    declare(lone, every(misfire=misfire, grace_ms=100))
    assert (suspend(lone), suspend(lone)) == (True, False)
    lone.pass_time(3500)
    assert (slots(lone), row(lone)["suspended"], row(lone)["next_wt"]) == ([], True, None)
    declare(lone, every(misfire=misfire, grace_ms=100, job=job))
    assert (slots(lone), row(lone)["suspended"]) == (fired, False)


@pytest.mark.parametrize("is_paused_first", [True, False])
def test_declaration_ends_a_suspension_but_not_a_pause(is_paused_first):
    lone = LoneStore()
    declare(lone, every())
    if is_paused_first:
        lone.do(PauseRecurring("r", True, "why", "ann"))
    suspend(lone)
    lone.do(PauseRecurring("r", True, "why", "ann"))
    declare(lone, every())
    lone.pass_time(3000)
    assert (slots(lone), row(lone)["suspended"], row(lone)["author"]) == ([], False, "ann")


def test_schedule_that_has_changed_or_is_gone_is_not_suspended():
    lone = LoneStore()
    declare(lone, every())
    outdated = SuspendRecurring("r", row(lone)["revision"])
    declare(lone, every(2000))
    assert (lone.do(outdated), lone.do(SuspendRecurring("gone", 1))) == (False, False)


def test_level_8_refuses_a_suspension():
    lone = LoneStore(level=8)
    declare(lone, every())
    with pytest.raises(Rejected, match="bad_command"):
        suspend(lone)
