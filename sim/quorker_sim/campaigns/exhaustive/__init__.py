"""Checks every state that a small cluster of real Raft cores can reach, for the campaign `check`.

Seeded runs sample long executions. This search covers all short ones: within a fixed number of
elections, proposals and crashes, it tries every order of messages, disk writes and crashes. A
message may also never arrive. There is no separate specification, because each step calls
`quorker_core.raft`. Each state must have election safety, leader completeness and state machine
safety, and a majority of its disks must have each committed entry.

Calling the core is slow, but a member has few distinct states. So `members` numbers these states
and computes each step of a member only once. `search` then explores the states of the whole
cluster, breadth first, as small tuples of numbers.

The search has no timers, duplicated messages, snapshots or membership changes. A member may start
an election at any moment, without a pre-vote, which includes all elections that timers could start.
"""
