"""Registers functions that run in forked processes. Windows has no fork, so nothing is registered
there."""

import os
from collections.abc import Callable


def call_in_forked_child(function: Callable[[], object]) -> None:
    """Call the function in each process that is forked from this one."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=function)
