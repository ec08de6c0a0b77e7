"""Runs the history of finished jobs on SQLite. `quorker_core.history` explains how it works."""
