"""Implements Hangfire's storage API: sets, lists, hashes and counters, transactions, and jobs whose
states the caller sets. The brokers for Celery and Dramatiq use it, too."""
