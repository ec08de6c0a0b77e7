"""Says what tests each guarantee, and plans the runs of `quorker sim verify`."""
