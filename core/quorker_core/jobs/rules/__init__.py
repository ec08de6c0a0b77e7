"""Applies each command to jobs, sessions and locks, with all its consequences."""
