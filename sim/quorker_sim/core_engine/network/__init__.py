"""Simulates the links between members and the connections of clients, and records their messages
for stories."""
