"""Draws the pictures that need the logs or the job store of quorker's cluster."""
