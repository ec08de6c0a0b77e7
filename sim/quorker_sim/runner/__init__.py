"""Runs any case, by choosing the code that runs its subject.

`watchdog` ends a run that hangs. `narrated` and `failure_story` run a case for its story,
`case_failure` shrinks and saves it, and `determinism` compares its runs in several interpreters.
"""
