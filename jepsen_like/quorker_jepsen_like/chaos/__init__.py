"""Injects faults that are drawn from a seed into real member processes, and reports on the run.

`nemesis` draws the faults and injects them one after the other, while clients enqueue jobs, take
locks and use registers. Each member runs on the `machine` of this package, whose clock, disk and
network the nemesis controls. `run` judges the history with the checkers of the package `real`, and
`quorker_jepsen_like.report` draws it.
"""
