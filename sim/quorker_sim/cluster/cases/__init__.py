"""Says what a run of quorker's cluster is: its `subjects`, their `knobs` and their `operations`."""
