"""Defines the ids of processes. No other module takes their names apart."""

import re
from functools import cache
from typing import Final, Self

_NUMBERED: Final = re.compile(r"([ncd])([0-9]+)")


class ProcessId(str):  # A subclass of str cannot have slots with values.
    """Identifies a member such as n1, a client such as c2, or the disk d1 of a member.

    An id equals its text, which files, traces and stories have. Any other text, such as the name of
    a user's host or another lane of a story, is none of the three, and has the number 0.
    """

    number: int
    is_member: bool
    is_client: bool
    is_disk: bool

    def __new__(cls, text: str) -> Self:
        self = super().__new__(cls, text)
        letter, digits = found.groups() if (found := _NUMBERED.fullmatch(text)) else ("", 0)
        self.number = int(digits)
        self.is_member = letter == "n"
        self.is_client = letter == "c"
        self.is_disk = letter == "d"
        return self

    @property
    def owner(self) -> ProcessId:
        """Return the member of a disk, or else this id."""
        return member_id(self.number) if self.is_disk else self


@cache
def member_id(number: int) -> ProcessId:
    return ProcessId(f"n{number}")


@cache
def client_id(number: int) -> ProcessId:
    return ProcessId(f"c{number}")
