"""Which step record belongs to which call, for ids and changes that durable jobs rarely have."""

import pytest

from quorker_core.replay import Matcher, is_keyed, last_places


def replayed(places, calls):
    """Return the matcher after these calls of the task's body, none of which has arguments."""
    matcher = Matcher(places, dict.fromkeys(places, b""))
    for name in calls:
        matcher.reach("", name)
    return matcher


def test_undo_of_a_step_with_a_key_is_no_step_with_a_key():
    assert [*filter(is_keyed, ["fetch@eu", "undo/fetch@eu", "fetch#1"])] == ["fetch@eu"]


@pytest.mark.parametrize(
    ("places", "last"),
    [
        (["fetch@eu", "fetch@us"], {"fetch@eu", "fetch@us"}),
        (["fetch@eu", "pay#1", "pay#2", "undo/pay#1"], {"pay#2", "undo/pay#1"}),
    ],
)
def test_records_without_an_order_are_last_unless_an_ordinary_step_follows(places, last):
    assert last_places(places) == last


def test_step_named_gather_is_numbered_together_with_the_gathers():
    matcher = replayed(["gather#1/0/pay#1", "gather#2"], [])
    assert [matcher.reach("", "gather") for _ in range(2)] == ["gather#1", "gather#2"]


def test_branch_must_use_all_records_of_equal_calls_or_none():
    places = ["pay#1", "pay#2", "ship#1"]
    assert "fewer calls like pay#2" in replayed(places, ["pay", "ship"]).doubt
    assert not replayed(places, ["ship"]).doubt


def test_record_counts_as_skipped_only_once_its_branch_has_reached_its_newest_record():
    places = ["pay#1", "pack#1", "ship#1"]
    assert replayed(places, ["pack"]).unreached() == []
    assert replayed(places, ["pack", "ship"]).unreached() == ["pay#1"]


def test_equal_call_has_moved_if_other_calls_come_before_it_even_at_the_same_position():
    matcher = replayed(["pay#1", "sleep#1", "ship#1", "sleep#2"], ["ship", "sleep", "pay", "sleep"])
    assert matcher.uncertain([]) == ["sleep#1"]


def test_unused_record_with_the_name_of_a_new_call_is_found_behind_used_ones():
    assert replayed(["pay#1", "pay#2"], ["pay"]).unreached_like("pay#3") == "pay#2"
