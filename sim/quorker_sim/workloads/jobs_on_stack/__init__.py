"""Runs real members, and real clients that send plain commands, on the stack engine."""
