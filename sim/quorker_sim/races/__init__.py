"""Finds races and half-done work without a check: a program's serial behavior is the oracle.

A *topic* is a pair of calls, or one call that is interrupted. A *trial* makes the calls of a topic
once, from the state that the setup has left. It is either serial, or has one *disturbance*: a hold
before a statement, or a lost reply or a crash after a commit. A disturbed trial whose outcome no
serial trial gives is a *suspect*. It becomes a *finding* if it repeats after a fresh start, and the
findings with one cause make a *report*.

Many trials share one run of a `Simulation`. From the top:

    races, runs, parallel    the public class, and the runs of a search
    explorer, oracle         which trials a topic gets, and which serial order explains a trial
    comparison, accept       how two outcomes differ, and which differences count
    trials, calls            one trial, and one call with its answer
    timetable                the delays of a slow serial trial
    statements, footprints   the steps at the database, and the tables that each may touch
    state, change_log        what a trial has changed, and the way back
    search, report, excerpt, picture    the results
"""
