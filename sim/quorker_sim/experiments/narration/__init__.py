"""Tells a run in plain sentences, for the playground and for replays.

`sentences` follows the story of the run, and `jobs` its committed log. The playground shows every
sentence as it comes. `summary` fits those of a finished run on one screen.
"""
