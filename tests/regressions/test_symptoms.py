"""The tests that `symptoms.toml` names exist."""

import tomllib
from pathlib import Path

HERE = Path(__file__).parent


def test_listed_tests_exist():
    faults = tomllib.loads((HERE / "symptoms.toml").read_text())
    for test in (each for tests in faults.values() for each in tests):
        file, name = test.partition("[")[0].split("::")
        assert f"def {name}(" in (HERE.parent / file).read_text(), test
