"""Runs ordinary programs on the simulated machines of the stack engine.

quorker's own code asks a `Machine` for its clocks, connections and files. An ordinary program asks
the standard library. So during a run, `standard_library` replaces those functions by switches: a
caller in a `ProgramProcess` gets the simulated function, and everybody else gets the real one.

The simulation begins as low as Python allows, at the non-blocking socket. asyncio's own transports,
flow control and TLS run unchanged above it. Whatever would leave the simulation ends the run: see
`escapes`.

    network    TCP, sockets, and the waits of asyncio, trio and `select`
    disk       files and SQLite
    time       clocks and dates
    threading  threads, locks, and the order of their turns
    processes  hosts and clients, their memory, and the App beside them
    databases  hosts that run PostgreSQL or Redis
    faults     which faults a seed draws, and how they strike a host
    verdict    which errors fail a run
"""
