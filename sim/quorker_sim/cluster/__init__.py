"""Drives quorker's core on simpy, and judges what it does. `runs` assembles these parts.

`network`, `disks`, `members` and `clients` replace the parts of `quorker_transport`, and `faults`
breaks them. `oracles` checks the guarantees at each step, also for the runs of `real`.

`model` is a second, simple implementation of the job store, against which every reply is compared.
`store_fuzzer` sends random commands to one job store, without Raft or a network.
"""
