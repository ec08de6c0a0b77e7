"""Keeps finished jobs on each member's disk, and answers queries from memory and disk together.

The job store decides which jobs leave memory (`jobs/history/moving.py`). It emits them as records
with consecutive numbers, which are the same on all members. Each member's `Archive` writes them to
a `Database`, together with the ranges of numbers that it has dealt with. Any other number up to the
store's newest one is a gap, whatever the cause: a new member, a crash, a full disk or damage. So
there is one repair for all of them, which is to copy these numbers from another member.
`limits` decides which records leave again.

The history is not part of the replicated state, and no failure of it stops a member (decision 35).
"""
