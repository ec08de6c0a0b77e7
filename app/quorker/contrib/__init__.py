"""Integrations with web frameworks, SQLAlchemy, Celery and Dramatiq.

Each module needs its framework, so the rest of quorker imports none of them. The web integrations
open one connection in each process (`per_process_connection.py`), mount the dashboard, and enqueue
jobs after a database commit (`commits.py`). `broker/` explains how the messages of Celery and
Dramatiq are stored.
"""
