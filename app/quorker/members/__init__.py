"""Runs members as processes on this machine."""
