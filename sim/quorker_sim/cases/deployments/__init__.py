"""Reads scenario files that describe a deployment, which have the table `[cluster]`.

A search shrinks timeouts and adds troubles, because it hunts for bugs. Such a file asks what a real
cluster will do. So it has production's defaults, and only words that real processes can carry out.
It becomes an ordinary `Case` for the real stack, with `deployment` set.

`vocabulary` lists the words, `cluster_table` reads `[cluster]`, and `lines` reads `[[plan]]` and
`[[ops]]`. `faults` says what a fault strikes on both the simulator and real processes, and
`strategy` draws such files.
"""
