"""Tests quorker's guarantees. Users' simulations load none of this package.

`guarantees` says which runs test each guarantee, and runs them for `sim verify` and `sim fuzz`.
`mutants` plants known bugs to show that the oracles find them. `functions` notes which functions of
the core the runs call, with the probes of `instrument`.
"""
