"""Reads, checks and writes the keys that scenario files and tokens have for quorker's cluster."""
