"""Simulates `Hosts`, the processes of a user's sans-IO protocol.

`host` has the class that users write and its machine, `drawing` and `storms` draw the case of a
seed, and `host_run` runs it.
"""
