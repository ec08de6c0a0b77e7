"""Defines cases, which hold all the data that decides a run, and builds them from seeds, scenario
files and replay tokens."""
