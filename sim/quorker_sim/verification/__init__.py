"""Tests quorker's guarantees, and measures how well the simulator does so. Users' simulations load
none of this package.

`guarantees` says which runs test each guarantee, and runs them for `sim verify` and `sim fuzz`.
`exhaustive` tries every state of a small Raft cluster. `mutants` plants known bugs to show that the
oracles find them. `score` generates further bugs, and measures how much code the runs reach.
"""
