"""Draws a run as pictures, from its story alone, so that every kind of run has the same pictures.

`methods` has the methods of a run, and `canvas` what all pictures share. Each other module draws
one picture. matplotlib is imported only when a picture is drawn.
"""
