"""Generates deterministic random numbers: a hash of (seed, counter), so that no number depends on
earlier ones.

Not for secrets. The caller keeps the counter.
"""

from typing import Final

WORD: Final = (1 << 64) - 1
GOLDEN_GAMMA: Final = 0x9E3779B97F4A7C15


def mix(word: int) -> int:
    """Scramble the low 64 bits of `word` (the output function of splitmix64)."""
    word = (word + GOLDEN_GAMMA) & WORD
    word = ((word ^ (word >> 30)) * 0xBF58476D1CE4E5B9) & WORD
    word = ((word ^ (word >> 27)) * 0x94D049BB133111EB) & WORD
    return word ^ (word >> 31)


def derive(seed: int, purpose: int) -> int:
    """Return a seed for one purpose. The numbers of different purposes are independent."""
    return mix(mix(seed) ^ (mix(~purpose) >> 1))


def uniform(seed: int, counter: int, low: int, high: int) -> int:
    """Return random number `counter` of `seed`, drawn uniformly from `low` to `high` inclusive."""
    return low + ((mix(mix(seed) + counter) * (high - low + 1)) >> 64)
