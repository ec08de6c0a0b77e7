"""Has `Simulation`, which draws cases for a user's code, searches for a failure and shrinks it.

Each request and each custom fault is an item of the case, so shrinking, replay tokens and scenario
files treat them like the built-in ones. A `search` sums up the evidence of its runs, `seed_runs`
spreads it over processes, and `pytest_steering` applies the options of pytest.
"""
