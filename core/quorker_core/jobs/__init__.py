"""The replicated job store: a deterministic state machine that knows about jobs, but not about
Raft.

Every member applies the same log entries to its own `JobStore`, and so reaches the same state.
Nothing in this package reads a clock, draws a random number or does I/O. Each entry carries two
times from the leader. Log time (`lt`) never goes back, and measures leases and retention. Wall time
(`wt`) is what schedules and people use.

`JobStore.apply` handles an entry in four steps:

* It decodes each command (`commands/`). A command that its session has sent before gets the stored
  reply, so a retry never takes effect twice.

* A rule (`rules/`) refuses the command before changing anything, or applies all of it to the tables
  (`tables/`). Every change of a job's state goes through `rules/transitions.py`.

* After the last command, continuations of ended jobs are released, and waiting jobs are granted to
  sessions with free slots. Each grant has a token, which fences the worker's reports.

* The replies, the grants and the sizes of the tables are hashed into `chain`. Members compare these
  digests to detect divergence.

Time alone changes nothing. The leader asks `JobStore.due` what has expired or become due, and
proposes commands for it (`maintenance.py`). Each such command handles a bounded number of records.

Queries (`queries/`) read indexes and change no replicated state. A snapshot (`snapshot.py`) copies
the tables quickly, and encodes the copy while the store continues.

During an upgrade, members of different versions apply the same log. Any change to a reply, a
counted size or a snapshot row therefore needs a new level (`levels.py`).
"""
