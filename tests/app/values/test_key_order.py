"""Equal arguments give equal keys."""

from collections import OrderedDict
from dataclasses import dataclass

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import BaseModel

from quorker import App, Limit


@dataclass(frozen=True)
class Query:
    filters: dict[str, int]


class Search(BaseModel):
    queries: list[Query]
    ids: set[int]


def task_with(wanted, **options):
    async def search(what: wanted, page: int = 1): ...

    return App("shop").task(**options)(search)


def search_of(filters, ids):
    return Search(queries=[Query(filters)], ids=set(ids))


EQUAL = [
    ({"a": 1, "b": {2: 0, "c": 0}}, {"b": {"c": 0, 2: 0}, "a": 1}),
    (set([0, 8]), set([8, 0])),  # noqa: C405  # These numbers collide in a set, so their order differs.
    (search_of({"a": 1, "b": 2}, [0, 8]), search_of({"b": 2, "a": 1}, [8, 0])),
]


@pytest.mark.parametrize(("one", "other"), EQUAL)
@pytest.mark.parametrize("key", ["{what}:{page}", "{what!r}", lambda what, page=None: f"{what}:{page}"])
def test_equal_arguments_in_any_order_give_equal_unique_and_limit_keys(one, other, key):
    printed = repr(other)
    assert repr(one) != printed
    task = task_with(type(one), unique=key, concurrency=Limit(1, key))
    jobs = [task.new_job(one), task.new_job(other, 1), task.new_job(page=1, what=other)]
    assert len({(job.unique_key, job.start.key) for job in jobs}) == 1
    assert repr(other) == printed


@given(st.permutations([("a", 1), (2, [3]), (None, {}), (b"x", 0), (1.5, 0)]))
def test_unique_key_ignores_the_order_of_keyword_arguments_and_of_dict_keys_of_mixed_types(items):
    async def search(**filters): ...

    task = App("shop").task(unique="{filters}")(search)
    assert task.new_job(b=dict(items), a=0).unique_key == task.new_job(a=0, b=dict(items[::-1])).unique_key


@pytest.mark.parametrize(
    "value", [7, "a", [2, 1], (1,), {"a": 1, "b": [2]}, {2: 0, 10: 0}, {1, 2}, set(), OrderedDict(b=1, a=2)]
)
def test_unique_keys_have_the_same_text_as_in_earlier_releases(value):
    wanted = dict if isinstance(value, dict) else type(value)
    assert task_with(wanted, unique="search:{what}").new_job(value).unique_key == f"search:{value}"
