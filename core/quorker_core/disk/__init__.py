"""Stores a member's log, term, vote and snapshots so that they survive any crash.

The promise is that whatever `LogStorage.write` has returned from is found again, and that damage is
reported, never skipped. All I/O goes through a `FileSystem`, whose docstring says what a crash can
do to unsynced data. The simulator's file system does all of that, so tests run this code unchanged.

Writing (`storage`, `segments`, `wal`). The log is a series of segments, which are filled with zeros
before use. An append therefore needs no new space and changes no metadata, and a full disk shows up
before anything is half written. All writes of one round form a batch, which costs one write and one
fdatasync. The checksum of each record covers the record before it, so stale or misplaced bytes do
not pass as valid. After a failed write or fsync, the contents of the file are unknown. Every later
call then fails, and the process must end.

Recovery (`storage_open`, `recovery`, `state_slots`). An invalid last batch is either a write that a
crash interrupted, which was never acknowledged and can be dropped, or acknowledged data that was
damaged later. To tell them apart, an idle member seals the log: it records in the segment, and in
one of two state slots, that the last batch is durable. A later batch proves the same. Invalid bytes
with such a proof are damage. A member with damage renames its files (`set_aside`) and gives up its
vote until the others have brought it up to date.

Snapshots (`snapshot_files`). A snapshot is written under a temporary name, synced, renamed, and
then recorded in the log. Only then does it count. The last two are kept, with the log since the
older one, so that one damaged snapshot loses nothing. A reserve file is deleted when the disk is
full, to give space to the snapshot that allows old segments to be removed.
"""
