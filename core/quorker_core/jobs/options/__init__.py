"""Implements the small options of a job: unique keys, continuations, start deadlines and job
logs."""
