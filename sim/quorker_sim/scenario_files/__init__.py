"""Reads and writes scenario files and replay tokens, and judges runs by what a file expects.

A `FileFormat` converts between the keys of a file and a case, and checks them. `formats` chooses
that of `Hosts` or that of quorker's cluster.
"""
