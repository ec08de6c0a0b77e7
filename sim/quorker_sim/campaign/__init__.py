"""Runs many cases: it measures coverage, shrinks failures and checks determinism."""
