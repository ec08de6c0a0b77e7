"""Replays recordings of real members through the core, and merges them into one story."""
