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

`tests/jepsen_like/test_rehearsal.py` fails until a procedure has each new thing:

* For a section, write its page and anchor in `@procedure(...)`. A section without steps goes into
  `NOT_PROCEDURES`, with the reason.
* For a command that a section prints, write
  `await operator.follow("quorker queue resume", says="resumed", QUEUE="mail")`. The text is the
  beginning of the printed command, and keywords fill its placeholders.
* For another command, write `await operator.run("quorker lock ls", "HOLDER")`, with a pattern for
  its output.
* For a route, write
  `await operator.request("GET /jobs/{job_id}", job_id=job_id, says="Succeeded")`.
"""
