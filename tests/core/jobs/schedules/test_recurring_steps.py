"""Steps of recurring jobs: outdated steps have no effect, and no slot fires twice.

In the last tests, leaders with different clocks propose outdated steps.
"""

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorker_core.errors import Rejected
from quorker_core.jobs.commands.bounds import INSTANT_MAX
from quorker_core.jobs.commands.catalogue import (
    AdvanceRecurring,
    EnqueueJobs,
    PauseRecurring,
    RemoveRecurring,
    ScheduleStep,
    SetRecurring,
    TriggerRecurring,
    decode,
)
from quorker_core.jobs.records.limits import StoreLimits
from quorker_core.jobs.schedules.commands import SLOTS_MAX
from tests.support.lone_store import FIRST_WT, SECOND, TICK, LoneStore, declare, every, row, slots

pytestmark = pytest.mark.slow


@pytest.fixture
def lone() -> LoneStore:
    return LoneStore()


def step(lone: LoneStore, *at: int, next_at: int, **fields: Any) -> ScheduleStep:
    """A valid step, except for the given fields; instants in ms after the start."""
    entry = lone.store.recurring["r"]
    made = ScheduleStep(
        "r", entry.revision, entry.next_wt, tuple(FIRST_WT + each for each in at), FIRST_WT + next_at
    )
    return made._replace(**fields)


# Steps --------------------------------------------------------------------------------------------


def test_repeated_advance_of_a_schedule_has_no_effect(lone: LoneStore) -> None:
    declare(lone, every())
    lone.advance(SECOND)
    first = step(lone, 1000, next_at=2000)
    assert len(lone.do(AdvanceRecurring((first, first)))) == 1
    assert len(lone.do(AdvanceRecurring((first,)))) == 0
    assert slots(lone) == [1000]


REFUSED: list[dict[str, Any]] = [
    {"recurring_id": "other"},
    {"revision": 10**6},
    {"from_wt": 0},
    {"from_wt": FIRST_WT + 999},
    {"from_wt": FIRST_WT + 2000},
    {"slots": (FIRST_WT + 999,)},
    {"slots": (FIRST_WT + 5001,)},
    {"slots": (FIRST_WT + 2000, FIRST_WT + 1000)},
    {"slots": (FIRST_WT + 1000, FIRST_WT + 1000)},
    {"slots": (FIRST_WT + 1000, FIRST_WT + 3000, FIRST_WT + 2000)},
    {"next_wt": 0},
    {"next_wt": FIRST_WT + 4000},
    {"next_wt": FIRST_WT + 3999},
    {"slots": (), "next_wt": FIRST_WT + 1000},
    {"slots": (), "next_wt": FIRST_WT},
    {"error": "why"},
    {"error": "why", "next_wt": 0},
    {"error": "why", "slots": ()},
]


@pytest.mark.parametrize("wrong", REFUSED)
def test_outdated_or_invalid_schedule_advance_has_no_effect(lone: LoneStore, wrong: dict[str, Any]) -> None:
    declare(lone, every(misfire="all"))
    lone.advance(5000)
    good = step(lone, 1000, 4000, next_at=5000)
    before = row(lone)
    assert len(lone.do(AdvanceRecurring((good._replace(**wrong),)))) == 0
    assert row(lone) == before
    assert not lone.store.jobs
    assert len(lone.do(AdvanceRecurring((good,)))) == 2


def test_first_advance_of_a_schedule_only_plans_the_next_slot(lone: LoneStore) -> None:
    lone.do(every())
    lone.advance(5000)
    for wrong in (step(lone, 1000, next_at=2000), step(lone, next_at=0), step(lone, next_at=0, next_wt=0)):
        assert len(lone.do(AdvanceRecurring((wrong,)))) == 0
        assert row(lone)["next_wt"] is None
    lone.do(AdvanceRecurring((step(lone, next_at=1000),)))
    assert row(lone)["next_wt"] == FIRST_WT + 1000


def test_schedule_with_misfire_once_cannot_fire_several_slots_at_once(lone: LoneStore) -> None:
    declare(lone, every())
    lone.advance(5000)
    assert len(lone.do(AdvanceRecurring((step(lone, 1000, 2000, next_at=3000),)))) == 0
    assert len(lone.do(AdvanceRecurring((step(lone, 5000, next_at=6000),)))) == 1


def test_advance_of_a_paused_or_stopped_schedule_has_no_effect(lone: LoneStore) -> None:
    declare(lone, every())
    lone.advance(1000)
    fire = step(lone, 1000, next_at=2000)
    lone.do(PauseRecurring("r", True))
    plan = step(lone, next_at=2000)
    assert len(lone.do(AdvanceRecurring((fire, plan)))) == 0
    assert row(lone)["next_wt"] is None
    lone.do(PauseRecurring("r", False))
    rest = step(lone, next_at=0, next_wt=0, error="why")
    lone.do(AdvanceRecurring((rest,)))
    assert row(lone)["error"] == "why"
    lone.do(AdvanceRecurring((step(lone, next_at=2000), rest._replace(error="other"))))
    assert (row(lone)["error"], row(lone)["next_wt"]) == ("why", None)


def test_delayed_command_does_not_fire_the_slots_that_a_paused_schedule_has_skipped(
    lone: LoneStore,
) -> None:
    lone.do(every())
    early = step(lone, next_at=1000)
    lone.do(PauseRecurring("r", True))
    lone.advance(1500)
    lone.do(PauseRecurring("r", False))
    lone.do(AdvanceRecurring((early,)))
    assert row(lone)["next_wt"] is None
    lone.pass_time(1000)
    assert slots(lone) == [2000]


@pytest.mark.parametrize("misfire", ["once", "all", "skip"])
def test_no_slot_fires_again_after_the_clock_was_set_back(lone: LoneStore, misfire: Any) -> None:
    declare(lone, SetRecurring("r", TICK, "* * * * * *", misfire=misfire))
    lone.pass_time(3 * SECOND)
    fired = slots(lone)
    lone.wt -= 2 * SECOND
    lone.do(PauseRecurring("r", True))
    lone.do(PauseRecurring("r", False))
    lone.pass_time(2 * SECOND)
    assert slots(lone) == fired
    lone.pass_time(SECOND)
    assert slots(lone) == [*fired, 4000]


def test_only_the_leader_may_advance_schedules(lone: LoneStore) -> None:
    declare(lone, every())
    lone.advance(1000)
    worker = lone.open()
    with pytest.raises(Rejected, match="leader_only"):
        lone.do(AdvanceRecurring((step(lone, 1000, next_at=2000),)), worker)
    assert not lone.store.jobs


def test_one_command_enqueues_a_limited_number_of_jobs() -> None:
    lone = LoneStore(careful=False)
    for name in ("a", "b"):
        lone.do(SetRecurring(name, TICK, every_ms=10, misfire="all"))
    lone.maintain()
    lone.advance(10 * SLOTS_MAX)
    steps = [
        ScheduleStep(
            each.id,
            each.revision,
            each.next_wt,
            tuple(FIRST_WT + 10 * n for n in range(1, 601)),
            FIRST_WT + 6010,
        )
        for each in lone.store.recurring.values()
    ]
    assert len(lone.do(AdvanceRecurring(tuple(steps)))) == 600
    assert len(lone.do(AdvanceRecurring(tuple(steps)))) == 600
    assert len(lone.do(AdvanceRecurring(tuple(steps)))) == 0


def test_schedule_whose_jobs_do_not_fit_is_skipped_and_the_next_schedule_fires() -> None:
    lone = LoneStore(StoreLimits(max_jobs=1))
    declare(lone, every(misfire="all"))
    lone.do(SetRecurring("s", TICK, every_ms=1000))
    lone.maintain()
    lone.advance(2000)
    other = lone.store.recurring["s"]
    two = step(lone, 1000, 2000, next_at=3000)
    one = ScheduleStep("s", other.revision, other.next_wt, (other.next_wt,), other.next_wt + 1000)
    assert len(lone.do(AdvanceRecurring((two, one)))) == 1
    assert (slots(lone), slots(lone, "s")) == ([], [1000])


# Several leaders --------------------------------------------------------------------------------

MISFIRES = st.sampled_from(["once", "all", "skip"])
PERIOD = 700


class Leaders:
    """Leaders that propose from outdated copies of the store and with different wall clocks."""

    def __init__(self, misfire: Any) -> None:
        self.lone = LoneStore(careful=False)
        self.lone.do(SetRecurring("r", TICK, every_ms=PERIOD, misfire=misfire, grace_ms=1500))
        self.stale: list[Any] = []

    def look(self, ahead_ms: int) -> None:
        """A leader whose clock is off by `ahead_ms` finds due steps and proposes them later."""
        self.stale += self.lone.store.due(self.lone.lt, max(0, self.lone.wt + ahead_ms))

    def speak(self, which: int, ahead_ms: int) -> None:
        """Apply an earlier proposal, with the wall clock of the current leader."""
        if self.stale:
            self.lone.wt = max(self.lone.store.wt, self.lone.wt) + max(0, ahead_ms)
            self.lone.reply(decode(self.stale[which % len(self.stale)]))


@settings(max_examples=60, deadline=None)
@given(
    MISFIRES,
    st.lists(
        st.one_of(
            st.tuples(st.just("look"), st.integers(-3000, 3000)),
            st.tuples(st.just("speak"), st.integers(0, 50), st.sampled_from([0, 0, 0, 900, 5000])),
            st.tuples(st.just("pass"), st.sampled_from([1, 300, 700, 4000])),
            st.tuples(st.just("maintain")),
            st.tuples(st.just("trigger")),
        ),
        max_size=40,
    ),
)
def test_no_slot_fires_twice_whatever_leaders_propose(misfire: str, moves: list[Any]) -> None:
    leaders = Leaders(misfire)
    lone = leaders.lone
    for name, *numbers in moves:
        before = len(lone.store.jobs)
        if name == "look":
            leaders.look(*numbers)
        elif name == "speak":
            leaders.speak(*numbers)
        elif name == "pass":
            lone.advance(*numbers)
        elif name == "maintain":
            lone.maintain()
        else:
            lone.do(TriggerRecurring("r"))
        assert all(slot <= lone.store.wt - FIRST_WT for slot in slots(lone))
        assert len(lone.store.jobs) >= before
    lone.maintain()
    fired = slots(lone)
    assert fired == sorted(set(fired)), "each once, in order"
    assert all(slot % PERIOD == 0 for slot in fired)
    if misfire == "all":
        assert fired == list(range(PERIOD, lone.store.wt - FIRST_WT + 1, PERIOD))


WILD_WT = st.sampled_from(
    [0, 1, FIRST_WT - 1, FIRST_WT, FIRST_WT + 700, FIRST_WT + 1400, FIRST_WT + 10**6, INSTANT_MAX]
)


@settings(max_examples=60, deadline=None)
@given(
    st.lists(
        st.builds(
            ScheduleStep,
            st.sampled_from(["r", "s", "ghost"]),
            st.integers(0, 6),
            WILD_WT,
            st.lists(WILD_WT, max_size=4).map(tuple),
            WILD_WT,
            st.sampled_from(["", "", "why"]),
        ),
        min_size=1,
        max_size=6,
    ),
    MISFIRES,
)
def test_arbitrary_schedule_advances_keep_the_invariants_of_the_store(
    steps: list[ScheduleStep], misfire: Any
) -> None:
    """The store checks its invariants after every entry. Declaring a schedule again repairs its
    plan."""
    lone = LoneStore()
    lone.do(SetRecurring("r", TICK, every_ms=700, misfire=misfire))
    lone.do(SetRecurring("s", TICK, every_ms=700, misfire=misfire))
    lone.do(EnqueueJobs((TICK,)))
    lone.do(AdvanceRecurring((ScheduleStep("r", 1, 0, (), FIRST_WT + 700),)))
    lone.advance(1500)
    made = lone.do(AdvanceRecurring(tuple(steps)))
    assert len(made) == len(slots(lone)) + len(slots(lone, "s")) <= SLOTS_MAX
    lone.do(RemoveRecurring("r"))
    declare(lone, every(800))
    lone.pass_time(800)
    assert slots(lone)[-1] == 2300
