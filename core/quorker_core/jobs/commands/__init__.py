"""Defines the format of commands and their replies. `basic` has the commands of the kernel, and
`catalogue` adds those of the features.

A command is a frozen record. Its `@declare` line gives its wire number, first level and urgency
(`declaration`), and the type of each field carries the check of its bounds (`bounds`). Nothing else
lists commands: the codec (`wire_form`), the levels and admission control (`urgency`) all read the
declarations.

A client encodes commands and sends them as a numbered group. The leader packs many groups into one
log entry (`batch`). Every member decodes the entry, runs each command's handler, and so computes
the same replies and notices (`outcome`).

In the docstring of a command, "return" describes the value of its reply.
"""
