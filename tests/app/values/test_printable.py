"""Ordinary text of any language is printed as it is, and text that could mislead is escaped."""

import pytest

from quorker.values.printable import printable, with_joiners

PERSIAN = "\u0645\u06cc\u200c\u062e\u0648\u0627\u0647\u0645"
FAMILY = "\U0001f468\u200d\U0001f469\u200d\U0001f467"
RAINBOW_FLAG = "\U0001f3f3\ufe0f\u200d\U0001f308"


@pytest.mark.parametrize("text", [PERSIAN, FAMILY, RAINBOW_FLAG, "API\u200c\u0647\u0627", "100\xa0\u20ac"])
def test_ordinary_text_is_unchanged(text):
    assert printable(f"{text}\n") == f"{text}\\n"


@pytest.mark.parametrize("text", ["ad\u200dmin", "\u200c", "a\u200c\u200db", "abc\u202egnp.exe", "\x1b[31m"])
def test_invisible_characters_outside_words_are_escaped(text):
    assert printable(text) == ascii(text)[1:-1]


def test_joiner_characters_survive_repr_but_a_backslash_in_the_text_stays_escaped():
    assert with_joiners(repr([PERSIAN, FAMILY])) == f"['{PERSIAN}', '{FAMILY}']"
    assert with_joiners(repr("\xe9\\u200d")) == repr("\xe9\\u200d")
