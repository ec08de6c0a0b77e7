"""This is the name that `quorker_core.disk` had in 0.2.0."""
