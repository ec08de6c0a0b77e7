"""Checks, encodes and displays the values that users pass: options, arguments and errors."""
