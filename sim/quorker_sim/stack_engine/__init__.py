"""Runs the real members, clients and workers in virtual time.

All processes of a run share one trio loop, whose clock jumps whenever every task waits. Each
process gets a `Machine` with simulated clocks, connections, files, threads and random numbers.
`stack` and `app_support` patch the few names that a machine does not cover. A case with
`real = true` runs here instead of on simpy.

`loop` makes trio deterministic, `devices` has the machines, `deployment` starts processes on them,
and `faults` breaks them. `commands` performs the operations of the case, and `worker` runs jobs.
`checks` feeds the oracles that the simpy runs have too. `cluster` leads through the phases: chaos,
recovery and, if the case asks for it, the restore of one of the `backups` and a second recovery.
`promptness` checks that nobody is left waiting while the `conditions` of the run are good.
`wiretap` decodes the connections of runs that record a story, and `hangs` ends a run that hangs.

`application` tests a real App, and users' simulations do not load it. Its jobs store the module
names of their values and errors, so moving this package would change every saved run.
"""
