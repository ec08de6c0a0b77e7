"""The list of a process's Apps is shared by its threads."""

import sys

from quorker import App
from quorker.runtime.app_origin import all_apps


def test_apps_are_listed_although_another_thread_makes_one_at_each_step():
    first = App("first")
    others = []
    profiler = sys.getprofile()
    sys.setprofile(lambda *_: len(others) < 20 and others.append(App("other")))
    try:
        listed = all_apps()
    finally:
        sys.setprofile(profiler)
    assert others
    assert first in listed
