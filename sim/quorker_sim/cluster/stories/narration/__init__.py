"""Tells a run in plain sentences, for the playground and for replays.

`sentences` follows the story of the run, on either engine. It leaves jobs, fetches and locks to
`jobs`, and moves, repeats and reads to `clients`. The playground shows every sentence as it comes.
`summary` fits those of a finished run on one screen. Of a failed run, `store_steps`,
`process_steps`, `attempts` and `origins` tell more, and `breach` chooses the lines. A sentence
keeps its values as data until `naming` writes it.
"""
