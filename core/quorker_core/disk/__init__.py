"""A member's data directory: log, snapshots, state slots and identity, on any `FileSystem`."""
