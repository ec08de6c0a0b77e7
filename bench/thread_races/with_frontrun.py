"""Tests a class of races.py with frontrun, whose search needs no seed."""

import frontrun


def fails(race, _):
    workers = [lambda shared: shared.work(0), lambda shared: shared.work(1)]
    return not frontrun.explore(setup=race, workers=workers, invariant=race.holds).property_holds
