"""Checks, encodes and displays the values that users pass: options, arguments and errors.

To learn which arguments and results work, begin with `typed_values.py`.
"""
