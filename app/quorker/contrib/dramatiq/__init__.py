"""Implements a broker, a result backend and a rate limiter backend for Dramatiq.

The broker (`broker.py`) stores each message as a job. Delays and retries wait in the store, so
there are no delay queues. A worker process receives all its queues together (`consumers.py`), and
turns each acknowledgement into the job's outcome (`messages.py`).
"""

from quorker_core.optional import installed_by

with installed_by("quorker[dramatiq]"):
    from quorker.contrib.dramatiq.backends import QuorkerRateLimits, QuorkerResults
    from quorker.contrib.dramatiq.broker import QuorkerBroker

__all__ = ["QuorkerBroker", "QuorkerRateLimits", "QuorkerResults"]
