"""Implements named locks with fencing tokens."""
