"""Holds the parts of the simulator that test only quorker. Users' simulations load none of them.

`model` is a second, simple implementation of the job store, against which every reply is compared.
`store` fuzzes one job store without a cluster. `exhaustive` tries every state of a small Raft
cluster. `score` measures how much of the core the simulator reaches.

`quorker_sim.real.application` is a self-test too. Its jobs send the module names of their values
and errors, so another path would change the course of every saved run.
"""
