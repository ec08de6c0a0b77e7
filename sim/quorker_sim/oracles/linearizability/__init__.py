"""Checks histories of calls for linearizability, for simulations and for runs on real processes."""
