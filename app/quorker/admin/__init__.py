"""Reads and changes jobs, queues and workers on behalf of operators."""
