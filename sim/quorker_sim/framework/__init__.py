"""Runs users' own state machines, Apps, programs and protocols, with their own workloads, oracles
and faults.

Users subclass the classes of `parts`, and act through the objects of `handles`. `checkers` has two
ready oracles. In each run, the `timeline` leads through the phases, and the `director` runs the
parts as simpy processes. Each kind of code under test is one of the `subjects`. `on_machine` and
`on_hosts` put the timeline on the fast simulator, which runs a state machine or sans-IO `hosts`.
`on_app` and `on_programs` put it in a `real_run`, which has an App or ordinary `programs`. Each
run leaves its `evidence`, which a `search` sums up. `seed_runs` spreads a search over processes,
and `steering` applies the options of pytest.

`simulation` is the entry point: it draws cases, searches for a failure and shrinks it. Each request
and each custom fault is an item of the case, so shrinking, replay tokens and scenario files treat
them like the built-in ones.

`races` finds races between the requests of a web application. `protocol` is the older interface to
`Hosts`.
"""
