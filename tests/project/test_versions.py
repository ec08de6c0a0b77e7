"""The bounds of the libraries follow the rules in `pyproject.toml`, and the latest releases are
tested."""

import re

import yaml
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

from tests.support.installations import EXTRAS, PROJECT, ROOT, commands_of

KNOWN_TO_FAIL = {}
"""Has the published release that fails for each library with an upper bound."""
TESTED = {
    canonicalize_name(name): Version(version)
    for name, version in re.findall(r"(?m)^(\S+)==(\S+)", (ROOT / "constraints.txt").read_text())
}
BOUNDS = [
    (canonicalize_name(need.name), bound)
    for texts in (PROJECT["dependencies"], *EXTRAS.values())
    for need in map(Requirement, texts)
    for bound in need.specifier
]


def test_each_lower_bound_is_the_minor_release_that_the_tests_use():
    lower = [(name, Version(bound.version)) for name, bound in BOUNDS if bound.operator == ">="]
    assert len(lower) > 20
    assert [(name, each) for name, each in lower if each.release[:2] != TESTED[name].release[:2]] == []


def test_only_a_release_that_is_known_to_fail_has_an_upper_bound():
    assert {name for name, bound in BOUNDS if bound.operator != ">="} == KNOWN_TO_FAIL.keys()


def test_each_night_tests_an_installation_without_constraints():
    jobs = yaml.safe_load((ROOT / ".github/workflows/nightly.yml").read_text())["jobs"]
    assert jobs["latest"]["steps"][-1]["run"].startswith("make test-latest")
    (install,) = [each for each in commands_of("test-latest") if "[all,test]" in each]
    assert "constraints" not in install
