"""Holds what all members of a run share: time, clocks, network, connections, machines and random
draws."""
