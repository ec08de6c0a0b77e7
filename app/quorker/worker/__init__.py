"""The worker: runs the jobs that the store grants to a connection, and reports their outcomes.

The store decides which job is next, who holds it and whether it is retried. A worker subscribes
with a number of slots, and the store grants it a job whenever one of them is free. All of the
worker's own code runs on the trio loop of its connection, so it needs no locks.

Every job takes the same path:

1. Grants arrive in lists and enter the backlog (`prefetch_backlog.py`).
2. A runner takes the next job (`worker.py`). Runners are trio tasks that are reused. Jobs that
   never wait share one runner, and more runners wake when a job is about to wait.
3. The runner makes an attempt (`attempts.py`). The executor (`executor.py`) calls the task on the
   trio loop, on an asyncio loop (`loops.py`), in a thread, or in a worker process (`pool.py`).
   Filters may change the outcome.
4. The runner reports the outcome (`reports.py`). The connection sends all successes of one
   iteration of the event loop as one command.

The store frees a slot only when the report is committed, which takes longer than a short job. A
busy worker therefore prefetches short jobs, and starts the next one without waiting for the commit.
It returns a prefetched job that does not start soon (`prefetch_backlog.py`, decision 27).

Sync tasks run in worker processes, because only a process can be stopped at a timeout:

    worker: pool.py, children.py --- pipe: child_protocol.py --- worker process: child.py
       |                                                            ^ kills       ^ forks
       +--- watchdog.py --- watchdog_process.py --------------------+             |
       +--- fork_server.py, only with `preload` ----------------------------------+

A worker process loads the app once (`app_loading.py`), is reset after each job (`reset.py`), and
reaches the cluster through its worker (`other_apps.py`). The watchdog kills it at the timeout of
its job or at the end of the lease, even if the worker is frozen (guarantee T3). With a grace
period, the task is interrupted before the kill (`interrupts.py`, `cancelled_jobs.py`).
"""
