"""Provides a simulated cluster that a visitor breaks by hand, for the page in `docs/playground/`.

`session` runs the cluster and records the visitor's actions, and `controls` turns these actions
into faults. `stories.narration` tells what happens, in the same sentences as a replay.
`picture` describes what the page draws. `guide` plays the `lessons`,
`links` encodes a session for sharing, and `page` answers the requests of the page.
"""

from quorker_sim.experiments.playground.session import Playground

__all__ = ["Playground"]
