"""Runs a real PostgreSQL server as a host."""
