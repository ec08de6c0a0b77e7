"""How `quorker status` describes a member."""

import re

import pytest

from quorker.cli.status import print_status
from quorker_core.member.last_backup import LastBackup
from quorker_transport.connection import Status
from quorker_transport.member.health import status_findings


def test_status_shows_that_a_rejoining_member_cannot_vote(capsys: pytest.CaptureFixture[str]) -> None:
    member = Status(2, "shop", "follower", 5, 1, (1, 2, 3), 9, 9, 9, 0, 12, "", rejoining="hard_state")
    print_status(member, {}, [], [], LastBackup())
    shown = capsys.readouterr().out
    assert "2 (follower, term 5), rejoins without a vote: may have lost its hard state" in shown
    assert re.search(r"^leader +1, heard 12 ms ago$", shown, re.MULTILINE)


def test_status_shows_a_follower_that_is_behind(capsys: pytest.CaptureFixture[str]) -> None:
    leader = Status(
        1, "shop", "leader", 5, 1, (1, 2, 3), 90, 88, 95, 7, None, "", "1.2.3", 7, learners=(4,),
        followers=((2, 0), (3, 61), (4, 2)), level=7,
    )  # fmt: skip
    print_status(leader, {}, [], [], LastBackup())
    shown = capsys.readouterr().out
    for line in (
        r"version +1\.2\.3, level 7",
        r"leader +1",
        r"members +1, 2, 3: 3 vote, 1 may fail",
        r"learners +4",
        r"log +applied 88, committed 90, last 95, behind by 7",
        r"others +2 behind by 0, 3 behind by 61, 4 behind by 2",
    ):
        assert re.search(rf"^{line}$", shown, re.MULTILINE), shown


@pytest.mark.parametrize(("missing", "may_fail"), [((), 2), ((3,), 1), ((3, 4, 5), 0)])
def test_status_says_how_many_more_members_may_fail(
    missing: tuple[int, ...], may_fail: int, capsys: pytest.CaptureFixture[str]
) -> None:
    lost = tuple((node, "connection refused") for node in (*missing, 6))  # 6 has no vote
    leader = Status(
        1, "shop", "leader", 5, 1, (1, 2, 3, 4, 5), 9, 9, 9, 0, None, "", learners=(6,), unreachable=lost
    )
    print_status(leader, {}, [], [*status_findings(leader)], LastBackup())
    shown = capsys.readouterr().out
    assert f": 5 vote, {may_fail} may fail\n" in shown
    assert "warning: member 6 at an unknown address is unreachable" in shown


def test_status_describes_a_member_that_is_cut_off(capsys: pytest.CaptureFixture[str]) -> None:
    alone = Status(2, "shop", "pre_candidate", 5, 0, (1, 2, 3), 9, 9, 9, None, None, "")
    print_status(alone, {}, [], [], LastBackup())
    shown = capsys.readouterr().out
    assert re.search(r"^leader +none known$", shown, re.MULTILINE)
    assert re.search(r"^log .*, behind by unknown without a leader$", shown, re.MULTILINE)
