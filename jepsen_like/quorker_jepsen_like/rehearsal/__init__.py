"""Rehearses production: every procedure of the manual, every command and every HTTP route, on an
aged cluster with TLS and default settings (decision 55).

| module | responsibility |
|---|---|
| `run` | the plan for the runner, and the verdict |
| `cluster`, `credentials` | the members, the worker, and each machine's secret and certificate |
| `shop`, `aging`, `load` | the app, its past, and its light load with a ledger |
| `manual` | the commands that the pages print |
| `on_call`, `shell`, `browser` | the operator, with commands and requests |
| `operations`, `runbook`, `commands`, `routes` | the procedures |
| `inventory` | what the procedures leave out |
"""
