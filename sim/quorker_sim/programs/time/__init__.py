"""Simulates the clocks that programs read."""
