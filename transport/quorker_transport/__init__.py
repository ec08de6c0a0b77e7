"""Connects the core to trio, TCP, files and clocks. `quorker_sim` has their stand-ins."""
