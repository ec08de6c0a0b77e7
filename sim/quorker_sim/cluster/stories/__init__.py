"""Records and tells what only quorker's cluster has: logs, leases and the life of each job.

`narration` writes the sentences of a replay, and `recordings` makes a story from the recordings of
real members.
"""
