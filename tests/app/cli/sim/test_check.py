"""`quorker sim check`: its output and exit codes."""

import pytest

from quorker.cli import main


@pytest.mark.parametrize(
    ("options", "code", "text"),
    [
        ("--voters 2 --crashes 0", 0, "states are safe"),
        ("--voters 1 -o json", 0, '"is_complete": true'),
        ("--max-states 10", 1, "Gave up after 10 safe states"),
        ("--mutant commit-quorum-too-small", 1, "unsafe state: the committed entry"),
        ("--elections 0", 2, "--elections is 0: give a number from 1 to 7"),
        ("tickets.py", 2, "run `quorker sim test tickets.py`"),
    ],
)
def test_sim_check_prints_its_outcome_and_sets_the_exit_code(capsys, options, code, text):
    assert main(["sim", "check", *options.split()]) == code
    assert text in "".join(capsys.readouterr())
