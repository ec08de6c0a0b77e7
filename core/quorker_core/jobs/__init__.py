"""The replicated job store: a deterministic state machine that knows about jobs, but not about
Raft.

Every member applies the same log entries to its own `JobStore`, and so reaches the same state.
Nothing in this package reads a clock, draws a random number or does I/O. Each entry carries two
times from the leader. Log time (`lt`) never goes back, and measures leases and retention. Wall time
(`wt`) is what schedules and people use.

Read `kernel/` first. It is a complete queue of leased jobs, and imports none of the features. It
builds on `commands/`, the format of the log, and on `records/`, the format of the state.

Each feature has one folder with its commands, tables, handlers and queries: `tenants`, `debounce`,
`steps`, `history`, `batches`, `schedules`, `storage_api`, `locks`, `options`, `workers` and
`operators`. `tenants` also has ordered keys, concurrency limits and rates. `options` has unique
keys, continuations, start deadlines and job logs. `workers` routes jobs to the workers that have
their task, and prefetches them. `capacity.py` evicts finished jobs from a full store.

A feature calls the kernel and other features directly. The kernel reaches features only through
these files, each of which lists them in a fixed order:

* `store.py` fills in the kernel's hooks, such as "may this job start?".
* `tables.py` adds the tables, in the order of a snapshot.
* `maintenance.py` adds the commands that the leader proposes for features as time passes.
* `levels.py` lists the handlers, and `queries/catalogue.py` the queries, which change nothing.

During an upgrade, members of different versions apply the same log. Any change to a reply, a
counted size or a snapshot row therefore needs a new level (`levels.py`).
"""
