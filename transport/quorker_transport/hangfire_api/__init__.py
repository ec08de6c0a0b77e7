"""Offers Hangfire's storage API as async methods, over any connection.

The API is for callers that manage states, retries and continuations themselves. Each write becomes
one replicated command, and each read one query. Start with `storage.StorageConnection`. Names
follow Hangfire, which calls a worker a server.
"""
