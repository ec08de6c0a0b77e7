"""Adapts dispatch to real workers, which may lack a task, crash, or take jobs ahead of time."""
