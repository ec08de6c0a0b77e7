"""Has the checks that need real processes, and passes their runs on to the shared `oracles`."""
