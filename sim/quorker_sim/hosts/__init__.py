"""Simulates `Hosts`, the processes of a user's sans-IO protocol, on the core engine."""
