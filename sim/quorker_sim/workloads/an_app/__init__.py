"""Runs a real `App` in the client processes of a simulated cluster, and judges what its users see.

`calls` draws what is enqueued, with its options. `program` builds the App of one process and runs
its worker, `tasks` and `bodies` are its code, and `actions` uses it as an application or an
operator would. All of them report to the `ledger`, whose `timeline` and `workflows` hold the
oracles. After each recovery, `audit` reads everything back. `workload` connects these parts with
the run.

`api_user` calls any operation that `public_api` finds, with what `arguments` draws from its
signature. `answers` says what each read must return, and `effects` checks each change.
`storage_answers` does both for the storage API.

The oracles do not predict replies, as the reference model does. They compare what callers asked
for with what tasks experienced and with what readers are told:

* A job has the options of its call. Its task gets the call's arguments, starts in its order and
  within its limits, and ends as its options say.
* Each run of a body sees the same outcomes, and each step that began is undone before a job fails.
* Each backup has every job once, as it was at the backup's index. Damage to a backup is noticed.
* After each recovery, each member's history has exactly the jobs that are kept. A job may be
  missing only because of a size limit, or in a reported gap after a disk fault.
* A change of the members is made as asked, or is refused for a true reason. A member refuses a
  process of another cluster, restore or format level, and gives the reason.
* In a run without faults, each job runs once, and a worker holds no job or result for long, and
  stops a task only for a reason.

Its jobs store the module names of their values and errors, so moving this package changes its runs.
"""
