"""Runs one job store alone, without Raft, a network or clients: the profile `store`.

A cluster spends most of a run on heartbeats, and its clients do what real clients do. So it rarely
brings the store into the states in which most rules decide something. Here nearly every log entry
has commands, all names come from pools of two or three, and time often jumps to the exact moment of
the store's next deadline.

The case of such a run is a list of *moves*. A move names a command and has a number, from which its
fields are drawn when its turn comes. Jobs, tokens and sessions are drawn from the store's state at
that moment. So a move stays meaningful when the shrinker removes other moves.

`values` draws one field, `commands` draws a whole command, and `traffic` turns moves into log
entries. These modules read the declarations of the core, so they send a new command or field as
soon as it is declared. `run` applies the entries under the oracles. The same entries are replayed
in the released versions (`tests/e2e/upgrades/test_same_log.py`).
"""
