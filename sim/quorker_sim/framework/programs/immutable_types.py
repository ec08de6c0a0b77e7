"""Replaces methods of classes that are written in C, such as `datetime` and the lock, for one run.

Libraries hold these classes and their instances since before the run, so a stand-in class would not
reach them. Python refuses `setattr` on such a class. But its methods are in an ordinary dictionary,
which the garbage collector reveals, and `PyType_Modified` makes the interpreter read it again.
"""

from __future__ import annotations

import ctypes
import gc
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from datetime import date

from quorker_transport.assumptions import assumption


@contextmanager
def replaced_methods(kind: type, methods: Mapping[str, object]) -> Generator[None]:
    """Replace methods that the class itself defines, during the block."""
    before = {name: vars(kind)[name] for name in methods}
    try:
        _update(kind, methods)
        yield
    finally:
        _update(kind, before)


def _update(kind: type, methods: Mapping[str, object]) -> None:
    (attributes,) = gc.get_referents(vars(kind))
    attributes.update(methods)
    ctypes.pythonapi.PyType_Modified(ctypes.py_object(kind))


@assumption(
    "the dictionary of a class that is written in C", otherwise="simulated programs get real dates and locks"
)
def methods_can_be_replaced() -> bool:
    day = date(2023, 11, 14)
    before = day.ctime()
    with replaced_methods(date, {"ctime": date.isoformat}):
        during = day.ctime()
    return (during, day.ctime()) == (day.isoformat(), before)
