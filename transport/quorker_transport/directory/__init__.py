"""Manages a member's data directory: its files, lock, snapshot transfers and recordings."""
