"""Adapts quorker to the process that it runs in: its imports, environment and frameworks."""
