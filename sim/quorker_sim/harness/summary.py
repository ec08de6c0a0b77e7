"""Puts the counts of a search into a few lines that are safe to print."""

from collections import Counter
from typing import Final

WIDTH: Final = 100
NAME_CHARS_MAX: Final = 70


def harmless(text: str) -> str:
    """Escape the characters with which a program's text could steer a terminal, or forge a line."""
    return "".join(each if each.isprintable() else repr(each)[1:-1] for each in text)


def count_lines(title: str, counts: Counter[str], lines_max: int) -> list[str]:
    """Return the highest counts that fit into these lines, and the sum of the others. Return no
    lines if there are no counts."""
    ranked = counts.most_common()
    best = list[str]()
    for shown in range(1, min(len(ranked), lines_max * WIDTH) + 1):
        items = [f"{count} {_shortened(harmless(name))}" for name, count in ranked[:shown]]
        others = sum(count for _, count in ranked[shown:])
        lines = _wrapped(title, [*items, f"and {others} more"] if others else items)
        if len(lines) <= lines_max or not best:
            best = lines
    return best


def _shortened(name: str) -> str:
    half = NAME_CHARS_MAX // 2
    return name if len(name) <= NAME_CHARS_MAX else f"{name[: half - 3]}...{name[-half:]}"


def _wrapped(title: str, items: list[str]) -> list[str]:
    lines = [f"{title}: {items[0]}"]
    for item in items[1:]:
        lines[-1] += ","
        if len(f"{lines[-1]} {item},") > WIDTH:
            lines.append(" ")
        lines[-1] += f" {item}"
    return lines
