"""Implements a queue of leased jobs: enqueue, dispatch, lease, complete, expire and snapshot.

`KernelStore.apply` (`store`) handles a log entry in four stages:

* It decodes each command. A command that its session has sent before gets the stored reply, so a
  retry never takes effect twice.
* The command's handler refuses it before changing anything, or applies all of it.
* After the last command, waiting jobs are granted to sessions with free slots.
* The replies, the grants and the sizes of the tables are hashed into `chain`. Members compare these
  digests to detect divergence.

The modules follow the life of a job:

* `enqueue` creates the job, and puts it into a queue.
* `sessions` lets a worker subscribe to that queue, with a number of slots.
* `dispatch` grants the job to the worker, under a lease with a new token.
* `leases` ends the lease when the worker reports the job. The token fences the report: a worker
  that has lost the job cannot change it any more.
* `expiry` takes the job back if the worker falls silent or the job times out, enqueues it when its
  delay or retry is due, and removes it when its retention is over. Time alone changes nothing: the
  leader asks `due` what has expired, and proposes commands for it.
* `transitions` makes every one of these changes of state.

`state` holds the tables (`job_table`, `queue_table`, `session_table`), and `snapshot` saves them.

The kernel imports no feature, and runs without any. `hooks` lists every point at which a feature
changes it. You can skip the calls of hooks at the first reading.
"""
