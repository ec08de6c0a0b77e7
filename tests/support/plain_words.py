"""Finds what people should not have to read in the simulator's output."""

import re

NOT_WORDS = re.compile(
    r"\[[A-Z]\d+\]"  # the code of an oracle
    r"|\b[A-Z]\w+\(\w+="  # the repr of a record
    r"|<\w+\.\w+: "  # the repr of an enum
    r"|(?<!\w)\((?:-?\d+|None|b?'[^']*'),[ )]"  # a tuple
)


def assert_plain(text):
    found = NOT_WORDS.search(text)
    assert found is None, text[max(0, found.start() - 200) : found.end() + 100]
