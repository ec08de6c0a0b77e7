"""Holds the state of the store. Start with `table.py`, which says what a table owns, and
`tables.py`, which lists all tables."""
