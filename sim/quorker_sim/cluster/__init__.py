"""Describes quorker's own cluster as a subject of the simulator. It is a client of the general
packages, as a user's protocol is, and each folder here extends the one with its name.
"""
