"""Plants known bugs and searches for them, to show that the simulator finds bugs.

A bug changes the core with `instead`, which replaces a function, with `around`, which wraps it, or
with `before` and `after`, which run additional code.

If ordinary runs trigger a bug too rarely, write targeted cases in `cases.py`. These cases must pass
without the bug. They start from `expand_plain`, which draws no lowered limits. Bugs that need
lowered limits are in `ordinary.py`.

If a second safeguard hides a bug, add a mutant that disables both safeguards. Mark the original
mutant as `equivalent`, and give the reason.
"""
