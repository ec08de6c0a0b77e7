"""Keeps the result of a setup between commands.

What a setup reads is known only after it has run. So `recording` notes its `inputs`, and `copies`
stores them beside the result. A later command reuses a copy if each of its inputs still has the
same value; `keeping` decides that, and tells the user.
"""
