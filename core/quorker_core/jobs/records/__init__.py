"""Defines the data that the kernel and the features share: jobs, leases, sessions, states, limits
and levels, with their encodings and the containers that hold them. Nothing here applies a command.

These records are stored formats, so they also have the fields that only a feature uses.
"""
