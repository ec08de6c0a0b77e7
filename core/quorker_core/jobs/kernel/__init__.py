"""Implements a leased job queue: enqueue, dispatch, lease, complete, expire and snapshot."""
