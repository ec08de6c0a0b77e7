"""Tests a class of races.py with interleave-test."""

import interleave_test


def fails(race, seed):
    def model():
        shared = race()
        for task in [interleave_test.spawn(shared.work, number) for number in (0, 1)]:
            task.join()
        assert shared.holds()

    try:
        interleave_test.explore(model, seed=seed)
    except interleave_test.RaceFound:
        return True
    return False
