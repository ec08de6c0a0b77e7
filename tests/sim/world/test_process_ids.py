"""An id knows its kind and its number, and equals its text."""

import pickle

import pytest

from quorker_sim.world.process_ids import ProcessId, client_id, member_id


def test_id_has_its_kind_and_its_number():
    assert (member_id(12), member_id(12).is_member, member_id(12).number) == ("n12", True, 12)
    assert (client_id(2), client_id(2).is_client, client_id(2).is_member) == ("c2", True, False)
    assert (ProcessId("d3").owner, client_id(3).owner) == ("n3", "c3")
    assert pickle.loads(pickle.dumps(member_id(2))).number == 2


@pytest.mark.parametrize("name", ["nginx", "cache", "db", "nemesis", "n1x", ""])
def test_other_name_with_the_letter_of_a_kind_has_no_kind(name):
    other = ProcessId(name)
    assert (other.is_member, other.is_client, other.is_disk, other.number) == (False, False, False, 0)
