"""Merges repeated enqueues into one waiting job."""
