"""Decides whose job may start: tenants, ordered keys, concurrency limits and rates.

A job with a limit key or a tenant does not wait in the priority levels of its queue. `queues` keeps
it with its key (`limiters`) or in its tenant's lane (`turns`), and offers it to dispatch when it
may start. Operators change these limits at run time with rules (`rule_table`).
"""
