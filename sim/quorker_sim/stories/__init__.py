"""Records what happened in a run, and tells or draws it. Nothing here starts a run.

`trace` keeps the digest of a run, and `story` its `events` with their causes. `explain` and
`outline` choose the events that led to a failure, and `questions` has the tables of calls, leaders
and leases. `pictures` draws with matplotlib, and `diagram` writes the HTML timeline.
"""
