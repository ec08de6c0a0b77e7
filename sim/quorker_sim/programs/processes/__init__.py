"""Starts the processes of hosts and clients, each with its own memory."""
