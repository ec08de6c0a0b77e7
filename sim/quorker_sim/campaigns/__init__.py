"""Has the long checks and measurements that only quorker's own developers run, with
`python -m quorker_sim.campaigns`. The wheel leaves this package out.

`exhaustive` tries every state of a small Raft cluster. `score` generates bugs, and measures how
much code the runs reach. `pairs` counts the features that they combine.
"""
