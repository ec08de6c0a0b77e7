"""Runs the bodies of durable tasks by replaying their step records.

A worker runs a body from its first line each time that it gets the job. Each recorded call looks
for its record. If the record has an outcome, the call returns that. Otherwise the call does its
work, and stores the outcome before it returns. If the call has to wait, it raises `Suspended`,
which unwinds the body, and the worker parks the job. The store writes the outcome of the wait into
the record, and enqueues the job again.

A job that was cancelled or has failed is *closing*. Its body is replayed once more, without any new
call, only to learn the arguments of the steps. Then its children end, and the undos run.

A misuse, such as a step in `asyncio.gather`, cannot be caught by the body. It sets the *report* of
the run, the command that the worker sends to the store. From then on, whatever the body returns or
raises is ignored.

All of this is written once, as coroutines. For a sync body they never suspend, because their
requests block instead, so `run_now` can run them without an event loop. `run_now` is in
`quorker.body_scope`, which also tells the modules outside this package whether they are called from
a body.

    runner      runs a body to its end, mutes its replay, and says what the worker must report
    body        implements waits, branches and the other calls of a body
    step_calls  runs steps, with their retries and timeouts
    store_calls records the commands that a body sends, such as enqueues
    closing     ends the children of a closing job, and runs its undos
    alarms      wakes a job at its deadline
    skipped_signals
                quarantines a job whose wait times out after a signal that did not fit
    branch      finds and writes the records of one branch, and stops its code
    run         holds what the branches of one run share, and talks to the store
    key_order   replays steps with keys in their first order
    threads     follows the threads of a body, and stops a body that is stuck on one
    digests     computes the digest of arguments, in a frozen format
    matching    finds the record of a call after defaults or conversions have changed
    readings    gives a replay the values that an earlier release gave the body
    notes       stores what these two must know
    loops       hides the differences between asyncio and trio
    frames      finds the line of a mistake in the user's code
    checking    replays stored jobs with new code, for `quorker job check`
"""
