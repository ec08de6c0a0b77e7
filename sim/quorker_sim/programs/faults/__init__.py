"""Draws and performs the faults that strike programs."""
