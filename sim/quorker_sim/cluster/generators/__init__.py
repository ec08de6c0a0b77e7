"""Draws the cases of quorker's cluster from seeds: members, faults and operations.

`cases` has the stages that these subjects share. A subject adds its own generators in its package.
"""
