"""Answers reads of the job store. `catalogue` finds them by name."""
