"""Turns the operations of a case into commands and queries, for the clients of both engines."""
