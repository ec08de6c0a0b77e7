"""Decides what the errors of a program mean, and says where in its code they arose."""
