"""Simulates the history of finished jobs: a fake database with faults, an oracle and planted bugs.

Three members apply one log with the real job store and the real `Archive`. Raft is left out,
because the history depends only on the order of the committed entries.
"""
