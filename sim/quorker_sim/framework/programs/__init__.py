"""Runs ordinary programs on the simulated machines of the real stack.

quorker's own code asks a `Machine` for its clocks, connections and files. An ordinary program asks
the standard library. So during a run, `standard_library` replaces those functions by switches: a
caller in a `ProgramProcess` gets the simulated function, and everybody else gets the real one.

The simulation begins as low as Python allows, at the non-blocking socket. asyncio's own transports,
flow control and TLS run unchanged above it. `tcp` adds half-close, resets and back-pressure to the
connections of `real.devices`, and `sockets` gives them the interface of the module `socket`.
`asyncio_loop` and `trio_sockets` let the two libraries wait for these sockets. `files` puts one
directory on the simulated disk, `databases` gives each host its SQLite, and `dates` its clocks.

`threads` starts threads that take turns, `locks` lets them wait, and `switching` decides their
order. `named` runs a program by its file or module, with the modules of its own `memory`.
`beside_app` connects the programs to a job cluster.

Whatever would leave the simulation ends the run: see `escapes`. `hosts` starts the processes.
`fault_drawing` chooses their faults and `host_faults` performs them. `caller` makes the calls of a
workload, and `errors` decides which errors fail the run.
"""
