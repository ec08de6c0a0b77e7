"""Runs clusters with or without a job store through faults, recovery and a final check of the
disks."""
