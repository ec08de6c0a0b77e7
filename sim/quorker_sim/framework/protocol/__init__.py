"""Runs another replicated protocol under the simulator's network, disks, clocks and crashes.

Write the hosts of your protocol as `Host`, and its client with what it promises as `Service`.
`check` searches for a run that breaks a promise, and reports the smallest one. You can also call
its steps separately: `find` returns the first failing run, `shrink` makes it small, `tell` explains
it and `run` repeats it.

This package is a thin layer on `Simulation(Hosts(...))`, with the `Service` as its only workload.
It is kept for programs that use it. Write new simulations with `Hosts`.
"""

from quorker_sim.framework.hosts import Host
from quorker_sim.framework.protocol.search import check, find, run, shrink, tell
from quorker_sim.framework.protocol.service import Service

__all__ = ["Host", "Service", "check", "find", "run", "shrink", "tell"]
