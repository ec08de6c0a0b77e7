"""Draws cases from seeds: their worlds, members, faults and operations.

`cases` has the stages that all subjects share. A subject adds its own generators in its package.
"""
