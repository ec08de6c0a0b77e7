"""Moves finished jobs out of memory (`moving`), and brings them back when a command needs them
(`recall`). `quorker_core.history` keeps them on disk in between."""
