"""Keeps the subjects of words that may later become a part of a violation's message."""

from __future__ import annotations

from typing import Self, Unpack

from quorker_sim.world.violation import About


class Phrase(str):
    """Describes a lease or a wait, and holds its subjects in `about`."""

    about: About

    def __new__(cls, text: str, **about: Unpack[About]) -> Self:
        phrase = super().__new__(cls, text)
        phrase.about = about
        return phrase
