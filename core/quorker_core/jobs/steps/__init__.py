"""Runs durable jobs, which record their steps and wait without a worker (decision 37).

A worker writes step records under its lease (`handlers`). The store decides the waits among them
(`waits`), and gives a failed or cancelled job one more run to undo its steps (`lifecycle`).
"""
