"""Reads the markers of a test file without importing it."""

import re


def is_slow_as_a_whole(source: bytes) -> bool:
    return re.search(rb"\npytestmark = .*pytest\.mark\.slow\b", source) is not None
