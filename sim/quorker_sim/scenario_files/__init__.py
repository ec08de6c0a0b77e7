"""Reads and writes scenario files and replay tokens, and judges runs by what a file expects.

`case_keys` converts between the keys of a file and a case, and `limits` checks those keys.
"""
