"""Generates all random draws of a run, each keyed by its seed and purpose.

A new draw never changes the others, and a removed fault does not change all latencies. Only integer
arithmetic is used, so a seed means the same on every Python and platform.
"""

from collections.abc import MutableSequence, Sequence
from hashlib import blake2b
from random import Random
from typing import Final

from quorker_core.errors import InvalidInput

MILLION: Final = 1_000_000
WORD: Final = (1 << 64) - 1


def key(seed: int, *purpose: int | str) -> int:
    """Return a 64-bit hash of a run's seed and a purpose, from which random draws for that purpose
    are derived."""
    material = "/".join(map(str, (seed, *purpose))).encode()
    return int.from_bytes(blake2b(material, digest_size=8).digest(), "little")


def mix(word: int) -> int:
    """Scrambles a 64-bit word (the finalizer of splitmix64)."""
    word = (word + 0x9E3779B97F4A7C15) & WORD
    word = ((word ^ (word >> 30)) * 0xBF58476D1CE4E5B9) & WORD
    word = ((word ^ (word >> 27)) * 0x94D049BB133111EB) & WORD
    return word ^ (word >> 31)


class Stream:
    """Generates a reproducible sequence of random draws for one purpose."""

    __slots__ = ("_bits",)

    def __init__(self, seed: int, *purpose: int | str) -> None:
        self._bits = Random(key(seed, *purpose)).getrandbits

    def below(self, limit: int) -> int:
        """Return an integer in 0..limit-1, `limit` at most 2**32."""
        return self._bits(32) * limit >> 32

    def between(self, low: int, high: int) -> int:
        """Return an integer in low..high, both included."""
        if low % 1 or high % 1 or (high == 1 and isinstance(high, float)):  # pyright: ignore[reportUnnecessaryIsInstance]
            raise InvalidInput(
                f"between({low}, {high}) draws only in steps of 1: use whole numbers of a smaller unit"
            )
        return low + self._bits(64) * (high - low + 1) // (WORD + 1)

    def chance(self, per_million: float) -> bool:
        """Return True with a probability: a float from 0 to 1, such as 0.25, or a whole number of
        times in a million, such as 250_000."""
        if per_million <= 1 and not isinstance(per_million, int):
            per_million *= MILLION
        return self._bits(32) * MILLION >> 32 < per_million

    def choice[T](self, options: Sequence[T]) -> T:
        return options[self.below(len(options))]

    def log_uniform(self, low: int, high: int) -> int:
        """Return an integer in low..high with a uniform magnitude: short times are as likely as
        long ones."""
        doublings = max(1, (high // low).bit_length())
        floor = low << self.below(doublings)
        return min(high, floor + self._bits(64) % floor)

    def shuffle[T](self, items: MutableSequence[T]) -> None:
        for last in range(len(items) - 1, 0, -1):
            other = self.below(last + 1)
            items[last], items[other] = items[other], items[last]

    def sample[T](self, items: Sequence[T], count: int) -> list[T]:
        """Return `count` different items, in random order."""
        pool = list(items)
        self.shuffle(pool)
        return pool[:count]


# Quantiles 0/32 to 32/32 in thousandths of the median. Logarithms differ between platforms.
LATENCIES: Final[dict[str, tuple[int, ...]]] = {
    "constant": (1000,) * 33,
    "uniform": tuple(1000 * step // 16 for step in range(33)),
    "normal": (
        357, 475, 541, 590, 631, 668, 701, 733, 764, 793, 822, 851, 880, 909, 939, 969, 1000,
        1032, 1065, 1100, 1136, 1175, 1216, 1261, 1310, 1364, 1426, 1498, 1584, 1694, 1847, 2107, 2802,
    ),
    "exponential": (
        7, 46, 93, 142, 193, 245, 300, 356, 415, 476, 541, 608, 678, 752, 830, 913, 1000,
        1093, 1193, 1300, 1415, 1541, 1678, 1830, 2000, 2193, 2415, 2678, 3000, 3415, 4000, 5000, 8966,
    ),
    "heavy": (
        76, 155, 216, 268, 317, 364, 412, 460, 509, 560, 613, 669, 727, 789, 854, 925, 1000,
        1082, 1170, 1268, 1375, 1495, 1630, 1784, 1963, 2174, 2428, 2746, 3159, 3736, 4637, 9000, 40000,
    ),
}  # fmt: skip


def latency_ns(table: tuple[int, ...], median_ns: int, draw16: int) -> int:
    """Return the delay at quantile `draw16` / 65536 of the distribution."""
    cell = draw16 >> 11
    rest = draw16 & 2047
    low = table[cell]
    return median_ns * (low + ((table[cell + 1] - low) * rest >> 11)) // 1000
