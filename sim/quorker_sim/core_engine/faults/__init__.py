"""Performs the faults of a case on nodes, clocks, files and links. `cases` says what is
possible."""
