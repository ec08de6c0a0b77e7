"""Job ids: fixed width, sorted by creation, in an alphabet without look-alike letters."""

from hypothesis import given
from hypothesis import strategies as st

from quorker_core.jobs.commands.bounds import job_id
from quorker_core.jobs.records.jobs import ALPHABET, ID_CHARS, index_of, job_id_of

tokens = st.integers(0, 2**63 - 1)


def test_job_ids_of_sample_tokens_have_the_expected_text() -> None:
    assert job_id_of(0) == "0" * ID_CHARS
    assert job_id_of(31) == "000000000000Z"
    assert job_id_of(2**63 - 1) == "7ZZZZZZZZZZZZ"


@given(tokens)
def test_job_id_is_the_token_in_base_32(token: int) -> None:
    number = 0
    for character in job_id_of(token):
        number = number * 32 + ALPHABET.index(character)
    assert number == token


@given(tokens, tokens)
def test_ids_sort_like_tokens(one: int, other: int) -> None:
    assert (job_id_of(one) < job_id_of(other)) == (one < other)
    assert len(job_id_of(one)) == ID_CHARS
    assert job_id(job_id_of(one)) == job_id_of(one)


def test_token_names_its_log_index_whether_it_was_made_before_or_after_the_offset_was_set() -> None:
    assert [index_of(position << 16, 1000) for position in (2, 1005)] == [2, 5]
