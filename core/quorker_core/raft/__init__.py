"""Implements Raft as a pure state machine. It does no I/O, reads no clock, and treats entries as
opaque bytes.

A driver owns one `core.Raft` for each member. It passes in the time, the messages of peers,
proposals and finished disk writes. Each input changes the member's state and appends to an ordered
list of effects: send this message, write these entries, apply those. The driver drains the list and
performs the effects under the four rules that open `effects`. Because the same inputs always give
the same effects, the simulator and real members run the same code.

All state is in one record, `state.RaftState`. What only a follower, a candidate or a leader needs
is in a record of `roles`, which is discarded when the role ends. The other modules are functions
over that state, one for each part of the algorithm: `election`, `replication`, `membership`,
`snapshots`, `reads` and `rejoin`.

Safety rests on one rule: a member never promises what its disk does not hold yet. `persistence`
holds back votes and acknowledgements until the write that they depend on is durable. A leader sends
entries to its followers while it is still writing them, but counts its own copy toward a majority
only afterwards. A member whose disk has lost data may have broken such promises, so `rejoin` keeps
it from voting until it has caught up.

Where the paper leaves a choice, the design follows etcd's Raft library
(https://github.com/etcd-io/raft). docs/internals/reading-guide.md lists what comes from there.

Section numbers refer to the Raft paper, or to Diego Ongaro's dissertation where the text says so.
To follow one entry, read `proposals.propose`, and then `append`, `on_append_entries`, `on_response`
and `maybe_commit` in `replication`.
"""
