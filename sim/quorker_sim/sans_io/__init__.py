"""Simulates nodes that do no I/O themselves, whatever protocol they speak.

`links` carries their messages, and `recording` tells them in a story. The `nemesis` performs the
faults of `network_faults` and `node_faults`. `Hosts` and the core engine build on `nodes_run`.
"""
