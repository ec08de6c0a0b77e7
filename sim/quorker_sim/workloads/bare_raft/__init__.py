"""Runs Raft members without a job store on the core engine."""
