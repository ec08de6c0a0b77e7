"""Checks that hold for any feature of the job store, so that they also cover the next one.

They need no reference model. `checks.GeneralChecks` applies a committed log to a store, which may
be a restored backup, and runs all of them:

* `copies`: a store that is loaded from a snapshot continues exactly as the running one, moving
  finished jobs to the history changes no answer, and a store without jobs holds nothing.
* `calls`: every acknowledged call is accounted for, and ordered calls keep their order.
* `parents`: no job starts before the parent of a call for which it was returned.
* `starts`: jobs start within their limits, rates and turns, and no slot idles.
* `steps`: step records stay, waits end when they should, and signals are received once.
"""
