"""Runs the threads of a program in turns, in an order that the seed chooses."""
