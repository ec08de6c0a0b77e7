"""Transcripts in the language of etcd's interaction tests: commands in, what happened out.

`directives` runs one over a small cluster of our Raft members. `vectors` lists deliberate
differences.
"""
