"""Says what a run is. A case holds all the data that decides a run: its settings, its plan of
faults and its operations.

`expansion` draws a case from a seed and a profile, `scenario` reads and writes scenario files, and
`replay` encodes replay tokens. This package declares, draws and validates faults and operations.
`cluster` and `real` perform them.
"""
