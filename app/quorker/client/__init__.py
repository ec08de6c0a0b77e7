"""Sends the requests of user code to the cluster, from sync, asyncio and trio code."""
