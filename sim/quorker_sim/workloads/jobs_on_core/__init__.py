"""Runs members with a job store, and stand-ins of clients and workers, on the core engine."""
