"""Writes the cells of a CSV file so that a spreadsheet neither evaluates nor converts their text.

CSV has no types, and quotes do not stop Excel from guessing one. So such text gets the prefix `'`.
What a spreadsheet takes for a date or an amount depends on its language. The patterns are therefore
generous: a needless prefix can be removed, but a converted value is lost.
"""

import re
from typing import Final

from quorker.admin.text import json_text

_FORMULA_SIGN: Final = r"[=+\-@\uff1d\uff0b\uff0d\uff20]"
# `#N/A` is an error value. Text that begins with `'` gets a second one, so that readers can always
# remove the first.
_SPECIAL_START: Final = re.compile(rf"\s*{_FORMULA_SIGN}|[\t\r\n'#]")
_INNER_FORMULA: Final = re.compile(rf';(?=[ "]*{_FORMULA_SIGN})')
"""A formula would begin after this semicolon in a spreadsheet that splits cells at semicolons."""
_BOOLEAN: Final = re.compile(
    "true|false|wahr|falsch|vrai|faux|verdadero|verdadeiro|vero|falso|waar|onwaar", re.IGNORECASE
)
_WORD: Final = re.compile(r"[^\W\d_]+")
_WORD_OF_A_VALUE: Final = re.compile(
    # an exponent, and the parts of a time
    "[et]|am|pm|de|of|st|nd|rd|th|[年月日時时分秒년월일]"
    # months and weekdays in English, and months in the other large languages of western Europe
    r"|(jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec|mon|tue|wed|thu|fri|sat|sun"
    r"|jän|mär|mrz|mai|okt|dez|fév|avr|jui|aoû|déc|ene|abr|ago|dic|gen|mag|giu|lug|set|ott|fev|out"
    r"|maa|mrt|mei)\w{0,7}",
    re.IGNORECASE,
)
_END_OF_A_TIME: Final = re.compile(r"(?<=:\d\d)(\.\d+)?[azp]\Z", re.IGNORECASE)
_AMOUNT: Final = re.compile(r"[^\W\d_]{1,3}[ $.][\W\d]+|[\W\d]+ [^\W\d_]{1,3}\.?")
"""This pattern matches a number with the letters of a currency, such as `CHF 5` and `5 kr`."""


def text_cell(text: str) -> str:
    """Return the cell for a text."""
    return _with_prefix(_INNER_FORMULA.sub(";'", text))


def json_cell(value: object) -> str:
    """Return the cell for the JSON of a value. A semicolon can only be inside a string, where an
    escape keeps its value."""
    text = _INNER_FORMULA.sub(r"\\u003b", json_text(value))
    return text if text.startswith(("[", "{", '"')) else _with_prefix(text)


def _with_prefix(text: str) -> str:
    return f"'{text}" if _SPECIAL_START.match(text) or _looks_like_a_value(text.strip()) else text


def _looks_like_a_value(text: str) -> bool:
    """Return whether the text may be a number, an amount, a date, a time or a boolean."""
    if not re.search(r"\d", text):
        return bool(_BOOLEAN.fullmatch(text))
    if _AMOUNT.fullmatch(text):
        return True
    words = _WORD.finditer(_END_OF_A_TIME.sub("", text))
    return all(_WORD_OF_A_VALUE.fullmatch(word[0]) for word in words)
