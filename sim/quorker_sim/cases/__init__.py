"""Says what a run is: a case, which is a world and one of the `subjects`.

This package declares the faults, and the engines perform them. It knows no protocol.
"""
