"""Simulates client processes around the real session and worker state machines.

A case lists operations, each with a time and a client. `client` models the process and its
connection, and passes each operation to the method of the same name in `requests`, `job_requests`
or `storage_api_requests`. `workload` drives runs of Raft without a job store.
"""
