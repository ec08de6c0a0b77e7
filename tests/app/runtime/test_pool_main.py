"""Real pools are tested in tests/app/worker/test_other_libraries.py."""

from quorker.runtime import pool_main


def test_stand_in_has_no_name_that_could_hide_one_of_the_script():
    assert [name for name in vars(pool_main) if not name.startswith("__")] == []
    assert not hasattr(pool_main, "app")  # It loads no script outside of a pool.
