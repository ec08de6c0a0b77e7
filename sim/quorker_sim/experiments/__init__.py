"""Provides runs to explore in a notebook or at a prompt, and the playground in the browser.

`experiment` is `quorker_sim.run`, which can show the cluster at any instant, and `widgets` adds
sliders. `lease_skew` measures many runs, and `figures` plots such measurements.
"""
