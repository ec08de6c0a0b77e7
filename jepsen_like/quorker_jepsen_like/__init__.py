"""Tests clusters of real processes under faults, and checks their histories."""
