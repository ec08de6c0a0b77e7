"""Provides the health checks, metrics, traces and error reports of a process."""
