"""Applies the commands of operators, who delete, requeue, edit and restore jobs, pause queues and
workers, and set limits."""
