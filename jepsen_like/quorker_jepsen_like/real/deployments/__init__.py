"""Runs a scenario with `[cluster]` on real processes, and compares it with its simulated run.

`plan` leads the run, and `nemesis` performs its faults. `cluster` has the processes, which
`standby` starts in advance, and `wires` connects them. `ending` sees when the work has ended, and
`conclusions` compares the two runs.
"""
