"""Runs the real members, clients and job receivers of `quorker_transport` in virtual time.

All processes of a run share one trio loop, whose clock jumps whenever every task waits. Each
process gets a `Machine` with simulated clocks, connections, files, threads and random numbers, so
no code of quorker is patched. A case with `real = true` runs here instead of on simpy.

`devices` has the machines, `faults` breaks them, `application` uses the cluster, `checks` judges
what happens, and `cluster` leads through the phases: chaos, recovery, restore of a backup, and
recovery again.
"""
