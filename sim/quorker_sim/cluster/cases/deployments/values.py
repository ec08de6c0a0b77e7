"""Reads one table of a deployment. Each error names the key, the value and the limit."""

from collections.abc import Collection, Mapping
from difflib import get_close_matches
from typing import Final, NoReturn, cast

from quorker_core.errors import InvalidInput
from quorker_sim.cases.fields import HOUR_NS
from quorker_sim.cases.units import MILLISECONDS, BadValue, Table, duration_ns, duration_text, is_list
from quorker_sim.cluster.cases.deployments.vocabulary import Key
from quorker_sim.world.randomness import MILLION
from quorker_sim.world.units import MS

NAME_CHARS_MAX: Final = 40


def advice(word: object, known: Collection[str]) -> str:
    """Return the end of an error about an unknown word."""
    close = get_close_matches(str(word).lower(), known, n=1)
    return f"{f'did you mean {close[0]!r}? ' if close else ''}allowed: {', '.join(known)}"


def table_at(value: object, where: str) -> Table:
    if not isinstance(value, dict):
        remedy = "write it in one pair of brackets or braces" if is_list(value) else "write { key = value }"
        raise InvalidInput(f"{where}: {value!r:.80} is not a table; {remedy}")
    return cast("Table", value)


class Values:
    """Reads the table `given`, which may have only the `keys`."""

    def __init__(self, given: Table, where: str, keys: Mapping[str, Key]) -> None:
        for key in given:
            if key not in keys:
                raise InvalidInput(f"{where}: unknown key {key!r}; {advice(key, keys)}")
        self.given = given
        self.where = where
        self._keys = keys

    def __contains__(self, key: str) -> bool:
        return key in self.given

    def __getitem__(self, key: str) -> object:
        value = self.given.get(key, self._keys[key].default)
        if value is None:
            raise InvalidInput(f"{self.where}: {key!r} is missing")
        return value

    def refuse(self, key: str, problem: str) -> NoReturn:
        raise InvalidInput(f"{self.where}.{key}: {self[key]!r:.80} {problem}")

    def number(self, key: str, low: int, high: int) -> int:
        value = self[key]
        if type(value) is not int or not low <= value <= high:
            self.refuse(key, f"must be a whole number from {low} to {high}")
        return value

    def numbers(self, key: str, known: range, what: str) -> list[int]:
        """Return a number or a list of numbers, which must all be `known`."""
        value = self[key]
        items = value if is_list(value) else [value]
        if any(isinstance(each, str) for each in items) and known:
            self.refuse(
                key, f"must name {what} from 1 to {len(known)} by number, as {key} = 1 or {key} = [1, 2]"
            )
        if not items or not all(type(each) is int and each in known for each in items):
            self.refuse(
                key, f"must name {what} from 1 to {len(known)}" if known else f"names no {what} that exist"
            )
        return sorted(set(cast("list[int]", items)))

    def ppm(self, key: str, low: float, high: float) -> int:
        """Return a number with a fraction, in millionths."""
        value = self[key]
        if not isinstance(value, int | float) or isinstance(value, bool) or not low <= value <= high:
            self.refuse(key, f"must be a number from {low:g} to {high:g}")
        return round(value * MILLION)

    def words(self, key: str, known: Collection[str]) -> tuple[str, ...]:
        if not is_list(value := self[key]):
            self.refuse(key, f"must be a list with some of: {', '.join(known)}")
        for word in value:
            if not isinstance(word, str) or word not in known:
                self.refuse(key, f"has the unknown word {word!r}; {advice(word, known)}")
        return tuple(word for word in known if word in value)

    def flag(self, key: str) -> bool:
        if not isinstance(value := self[key], bool):
            self.refuse(key, "is not true or false")
        return value

    def word(self, key: str, words: Collection[str]) -> str:
        if not isinstance(value := self[key], str) or value not in words:
            self.refuse(key, f"is not allowed; {advice(value, words)}")
        return value

    def name(self, key: str, default: str) -> str:
        value = self.given.get(key, default)
        if (
            type(value) not in (str, int)
            or not 0 < len(text := str(value)) <= NAME_CHARS_MAX
            or not text.isprintable()
        ):
            self.refuse(key, f"must be a text of 1 to {NAME_CHARS_MAX} printable characters")
        return text

    def ns(self, key: str, low_ns: int = 0, high_ns: int = HOUR_NS, why: str = "") -> int:
        try:
            ns = duration_ns(self[key])
        except BadValue as wrong:
            self.refuse(key, str(wrong))
        if not low_ns <= ns <= high_ns:
            self.refuse(key, f"must be from {duration_text(low_ns)} to {duration_text(high_ns)}{why}")
        return ns

    def ms(self, key: str, low_ms: int = 0, high_ms: int = HOUR_NS // MS, why: str = "") -> int:
        self.ns(key, low_ms * MS, high_ms * MS, why)
        try:
            return MILLISECONDS.read(self[key])
        except BadValue as wrong:
            self.refuse(key, str(wrong))
