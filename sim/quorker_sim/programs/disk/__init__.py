"""Simulates the files and the SQLite databases of each host."""
