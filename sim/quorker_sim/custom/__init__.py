"""Runs users' own state machines and Apps, with their own workloads, oracles and faults.

Users subclass the classes of `parts`, and act through the objects of `handles`. `checkers` has two
ready oracles. In each run, the `director` starts these parts as simpy processes and tells them
what happens. `on_machine` connects it with the fast simulator, which replicates a state machine,
and `on_app` with the real stack, which runs an App.

`simulation` is the entry point: it draws cases, searches for a failure and shrinks it. Each request
and each custom fault is an item of the case, so shrinking, replay tokens and scenario files treat
them like the built-in ones.
"""
