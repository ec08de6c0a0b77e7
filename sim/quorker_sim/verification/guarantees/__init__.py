"""Says what tests each guarantee, and runs the campaigns of `sim fuzz` and `sim verify`."""
