"""Simulates the members of a cluster: the machine, and the Raft core with what it replicates."""
