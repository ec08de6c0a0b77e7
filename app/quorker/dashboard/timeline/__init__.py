"""Draws what happened to the members of a cluster.

A story is a list of events in the format of the simulator. `pages.faults` makes a story from what
running members remember, and `recordings` from uploaded files. `picture` lays a story out in lanes.
"""
