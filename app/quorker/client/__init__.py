"""Sends the requests of user code to the cluster, from sync, asyncio and trio code.

Each public call is written once, as an *operation* (`operations.py`): a generator that yields
requests and receives their results. Its sync and async methods differ only in how they run it.

A request is data, and a *gateway* (`gateway.py`) takes it to the store. `LoopGateway` hands it to
the trio loop of a connection, which usually runs in another thread. The gateway of a worker process
sends it through a pipe, and the gateway of a test applies it to an in-memory store.

The other modules make jobs from arguments, and hold the operations that need several requests.

`quorker.connection_context` opens and closes the connection.
"""
