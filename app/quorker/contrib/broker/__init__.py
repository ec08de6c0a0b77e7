"""Holds the parts that the Celery transport and the Dramatiq broker share.

Both are ordinary clients of a cluster, which a `quorker://` URL names. A message is stored as a
job whose arguments hold the serialized message (`messages.py`), so delays, priorities and the
dashboard need nothing special.

Each process has one connection for sending and reading (`client.py`). A worker also opens a session
that subscribes to its queues (`reader.py`). The session's lease replaces Redis's visibility
timeout: a message belongs to its worker for as long as the worker renews the lease. If a task keeps
the GIL, a separate process renews it (`keeper.py`).

Results and rate limits are hashes of the store that expire (`results.py`). Data that is too large
for one command is split (`parts.py`).
"""
