"""Everything that an operator can read and change, written once for all front ends.

The command line, the dashboard, the HTTP API and `app.monitoring` parse their input, call this
package and display the result. They send no commands of their own, so a search finds the same jobs
everywhere, and no front end can forget the audit trail.

Most functions are operations (see `quorker.client.operations`): generators that yield requests to
the store. That lets sync and async code share them. A front end that has a bare connection runs an
operation with `await run(connection, operation)`.

* `reads` sends the queries, and returns their replies as typed rows. `rows` has the rows that
  combine several replies, and their JSON form. `quorker.records` has the public form.
* `search_language` parses a search, `search` finds and counts its jobs, and `events` follows jobs
  as they change.
* `members` asks each member for its findings, events and timings.
* `changes`, `bulk`, `editing`, `enqueueing` and `members` make changes. They take the name of the
  actor, and write to the trail in `audit`.
* `side_effects` and `relatives` find the other jobs that a delete changes, and `delete_order`
  keeps a delete from starting the jobs that it has selected.
* `rules` reads and changes the settings of tenants and limit keys.
* `steps` reads the steps of durable jobs, signals these jobs and requeues them from a step.
* `history` reads and changes the limits of the finished jobs on disk.
* `backups` copies the store, and ends the pause of a restored cluster.
* `declared_tasks` knows the parameters and options of tasks in processes without their code.
* `text` formats the values that more than one front end displays.
"""
