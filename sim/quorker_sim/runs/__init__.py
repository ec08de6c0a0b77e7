"""Runs one case or many, and shrinks failures.

`cluster.run_case` runs any case on its engine. For a run on simpy, `jobs_cluster` and
`machine_cluster` assemble the members and clients, and `phases` leads them through the faults, the
recovery and a final check of the disks. `watchdog` ends a run that hangs. `narrated` and
`failure_story` run a case for its story.

`processes` is the pool of processes that all searches use, and `remote` takes its place on a Dask
cluster. `shrink` makes a failing case smaller, `failures` saves it, and `determinism` compares its
runs in several interpreters.
"""
