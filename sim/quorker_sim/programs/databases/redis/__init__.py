"""Imitates Redis on a host.

fakeredis performs the commands. It is written in Python, so its clock and its random numbers are
those of the simulated host. `host` has the user's description, `engine` decides whose command runs
next, `resp` reads and writes the protocol, and `interpreter` has all uses of fakeredis.
"""
