"""Deletes and cancels jobs in copies of a run's store, and checks what callers and operators were
promised.

These checks predict nothing, so they hold no rule of the store. Each compares two things that
really happened: a preview with its change, or a copy in which a job was removed with one in which
it was not.

* `trials` chooses when to check, and `trial_store` has the copy, in which time stands still.
* `second_callers`: a shared job is not lost when its first caller is cancelled.
* `succeeded_jobs`: removing a succeeded job changes no other outcome.
* `previews`: a delete has the effects that its preview names, and starts no job that it selects.
"""
