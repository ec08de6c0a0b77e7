"""Draws what happened to the members of a cluster, on a page that the dashboard finds through an
entry point.

A story is a list of events in the format of the simulator. `page` makes a story from what
running members remember, and `recordings` from uploaded files. `picture` lays a story out in lanes.
"""
