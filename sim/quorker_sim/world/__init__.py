"""Provides what everything else in a run builds on: the simpy environment, clocks, random draws and
the violation."""
