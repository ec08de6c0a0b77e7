"""Decides everything that a cluster member does beyond Raft itself, without any I/O.

`Replica` joins Raft and the job store: it batches commands into entries, applies committed entries
and plans snapshots. `Member` adds the clients: its `Deliveries` route replies and notices to them,
and it keeps the reads that wait. A driver passes in messages, times and finished writes, then calls
`Member.drain` and performs the returned effects in order. Each other module is one policy of these
two classes, such as when to raise the level or how to shut down.
"""
