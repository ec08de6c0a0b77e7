"""Runs one member: configures, starts and stops it, does its I/O and serves its clients."""
