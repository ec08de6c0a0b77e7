"""Makes an enqueue on a replicated Valkey as durable as one on three members: it returns when the
primary and one replica have synced the job. Workers do not wait for a replica, so a failover can
only repeat their jobs.

WAITAOF concerns the earlier writes of its own connection, so it goes into their pipeline. WAIT
comes first because a replica answers the first request for its offset before it syncs, and then
reports by itself only once a second. WAITAOF asks it again.
"""

import os

IS_WANTED = "BENCH_WAITAOF" in os.environ
TIMEOUT_MS = 60_000


def with_wait(pipeline):
    return pipeline.execute_command("WAIT", 1, TIMEOUT_MS).execute_command("WAITAOF", 1, 1, TIMEOUT_MS)


def confirmed(answers):
    """Return the answers to the commands before the wait, unless the wait has timed out."""
    *earlier, _, (local, replicas) = answers
    if not local or not replicas:
        raise TimeoutError(f"within {TIMEOUT_MS} ms, {local} primary and {replicas} replicas synced a job")
    return earlier
