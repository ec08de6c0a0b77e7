"""Provides runs to inspect from a notebook or prompt, experiments over many runs, and their
figures."""
