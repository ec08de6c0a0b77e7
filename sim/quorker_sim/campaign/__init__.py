"""Runs many cases: it fuzzes over seeds, measures coverage, shrinks failures and checks
determinism."""
