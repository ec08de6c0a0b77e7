"""Checks that members and clients act as soon as they should, and not without a reason.

Raft and sessions repair most of their own mistakes. If an answer is forgotten, a timeout repeats
the request, so the run stays safe and ends in time. A user would see only latency, elections or
traffic. Under random faults, no bound on the latency is both true and tight enough to show this.

These oracles therefore judge one process on its own clock, where faults are no excuse. Each is a
subclass of a class of the core. It passes every input on unchanged, and checks what the input must
and must not cause. Runs use them if their case has `prompt = true`. They judge messages, calls and
times, so a deliberate change of a retry rule or a timer needs a change here too.
"""
