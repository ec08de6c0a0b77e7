"""Provides a history without SQLite, for runs and tests that apply a log without members."""
