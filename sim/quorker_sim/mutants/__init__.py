"""Plants known bugs and searches for them, to show that the simulator finds bugs."""
