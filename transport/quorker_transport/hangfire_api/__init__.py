"""Hangfire's storage API, async, over any connection."""
