"""Runs scenarios of the simulator on real processes."""
