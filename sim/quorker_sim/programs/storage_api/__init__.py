"""Follows the programs that use Hangfire's storage API: their steps, their story and their jobs."""
