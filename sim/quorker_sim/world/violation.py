"""Defines the error with which any part of the simulator reports a broken guarantee."""

from __future__ import annotations


class Violation(Exception):
    """Raised when a run breaks a guarantee. `oracle` is the guarantee's name, and `detail` says
    what was observed."""

    def __init__(self, oracle: str, detail: str) -> None:
        super().__init__(oracle, detail)
        self.oracle = oracle
        self.detail = detail

    def __str__(self) -> str:
        return f"{self.oracle}: {self.detail}"
