"""Runs a user's workloads, oracles and faults, whatever code they test.

Users subclass the classes of `base_classes`, and act through the objects of `handles`. The
`Timeline` of `phases` leads each run, the `director` runs the parts as simpy processes, and the run
leaves its `evidence`. `state_machines`, `hosts` and `programs` each implement `SimulatedCode`, and
put the timeline on an engine.
"""
