"""Checks the guarantees that must hold in every run. Each check is called an oracle. `names` lists
the oracles, and each module explains its method."""
