"""Has the subjects with which quorker tests itself, each with its run, clients and generators.

`profiles` lists the mixes of cases that campaigns draw. `trials` plans runs around one situation.
"""
