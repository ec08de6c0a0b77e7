"""Simulates the connections and sockets of programs, and lets their event loops wait for them."""
