"""Runs the real members, clients and workers in virtual time.

All processes of a run share one trio loop, whose clock jumps whenever every task waits. Each
process gets a `Machine` with simulated clocks, connections, files, threads and random numbers.
`run` and `app_support` patch the few names that a machine does not cover.

`loop` makes trio deterministic, and `world` has what all processes share. A `process` runs on one
of the `computers`, with a `data_directory` and connections of `tcp`. `stack` starts the processes,
and `faults` breaks them. `plain_commands` performs the operations of the case, and `worker` runs
jobs. `phases` leads through the chaos, the recovery and, if the case asks for it, the restore of
one of the `backups` and a second recovery. `wiretap` decodes the connections of runs that record a
story, and `hangs` ends a run that hangs.
"""
