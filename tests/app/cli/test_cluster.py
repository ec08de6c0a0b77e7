"""`quorker store set` refuses invalid limits. `test_three_members.py` tests valid ones."""

import pytest

from quorker.cli import main
from quorker_core.errors import EXIT_OK


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        ((), "name at least one limit"),
        (("--keep-failed", "for ever"), "'for ever' is not a duration"),
        (("--keep-failed", "99999999d"), "--keep-failed"),
        (("--max-jobs", "0"), "--max-jobs is 0: give 1 to 1000000000"),
        (("--max-mib", "-1"), "--max-mib is -1: give 1 to"),
        (("--max-lost", "0"), "--max-lost is 0: give 1 to"),
        (("--wait-for-task", "0s"), "--wait-for-task is 0: give at least 1ms"),
        (("--fetch-lease", "0s"), "--fetch-lease is 0: give at least 1ms"),
        (("--fetch-lease", "99999999d"), "--fetch-lease"),
    ],
)
def test_store_set_refuses_invalid_limits(
    arguments: tuple[str, ...], why: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(("store", "set", *arguments)) != EXIT_OK
    assert why in capsys.readouterr().err
