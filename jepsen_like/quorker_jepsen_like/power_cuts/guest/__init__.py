"""Is the program that runs in the guest. It only acts and reports, and the host judges."""
