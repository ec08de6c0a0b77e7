"""Provides runs to explore in a notebook or at a prompt, and the playground in the browser.

`experiment` is `quorker_sim.run`, which can show the cluster at any instant, and `widgets` adds
sliders. `sweeps` measures many runs of a scenario. `lease_skew` measures the effect of wrong
clocks, and `figures` plots such measurements.
"""
