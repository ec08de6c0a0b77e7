"""Runs a scenario that describes a deployment, and does only what its file says.

`run` starts a healthy cluster, plays the file, and waits until `ending` finds that the work has
ended or cannot go on. `faults` performs the faults, and `unplanned` checks that nothing else
happens. The search's phases, its operator and its `run_settings` have no part in this.
"""
