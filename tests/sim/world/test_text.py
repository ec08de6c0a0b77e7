"""A text is an ordinary string that remembers its values."""

import pickle
from textwrap import shorten

from hypothesis import given
from hypothesis import strategies as st

from quorker_sim.world.text import Tag, Text, clipped, fill, job, lane, rewritten, token, values_in

PLAIN = st.text("ab{} \n-", max_size=12)
TEXTS = st.recursive(
    PLAIN | st.integers(1, 99).map(token),
    lambda parts: st.lists(parts, max_size=5).map(lambda each: Text(*each)),
)


def test_values_are_read_and_renamed_but_plain_strings_stay_as_they_are():
    text = fill("{} starts {} for {user}", lane("c1"), job("J7"), user="{c1} of job J7")
    assert text == "c1 starts job J7 for {c1} of job J7"
    assert values_in(text, Tag.JOB, Tag.LANE) == ["c1", "J7"]
    names = {Tag.JOB: "job A", Tag.LANE: "worker 1"}
    assert rewritten(text, lambda part: names[part.tag]) == "worker 1 starts job A for {c1} of job J7"


@given(TEXTS)
def test_text_reaches_another_process_with_its_values(text):
    copy = pickle.loads(pickle.dumps(text))
    assert (copy, values_in(copy)) == (text, values_in(text))


@given(TEXTS, st.integers(2, 40))
def test_clipped_text_has_the_words_of_a_clipped_string_and_only_whole_values(text, chars_max):
    short = clipped(text, chars_max)
    assert short.split() == shorten(text, chars_max, placeholder=" …").split()
    assert all(f"token {value}" in short for value in values_in(short, Tag.TOKEN))
