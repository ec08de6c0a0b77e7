"""Replaces methods of classes that are written in C, such as `datetime` and the lock, for one run.

Libraries hold these classes and their instances since before the run, so a stand-in class would not
reach them. Python refuses `setattr` on such a class. But its methods are in an ordinary dictionary,
which the garbage collector reveals, and `PyType_Modified` makes the interpreter read it again.

The interpreter calls special methods such as `__init__` through *slots*, which only `setattr`
updates. For those, `set_attribute` clears the flag that makes the class immutable for a moment.
"""

import ctypes
import gc
from collections.abc import Generator, Mapping
from contextlib import AbstractContextManager, contextmanager
from datetime import date
from typing import Final

from quorker_transport.assumptions import assumption

IMMUTABLE: Final = 1 << 8  # Py_TPFLAGS_IMMUTABLETYPE
FLAGS_OFFSET: Final = object.__basicsize__ + 19 * ctypes.sizeof(ctypes.c_void_p)  # of `tp_flags`


def replaced_methods(kind: type, methods: Mapping[str, object]) -> AbstractContextManager[None]:
    """Replace methods that the class itself defines, during the block."""
    _methods_can_be_replaced()
    return _replacing(kind, methods)


@contextmanager
def _replacing(kind: type, methods: Mapping[str, object]) -> Generator[None]:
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


def set_attribute(owner: object, name: str, value: object) -> None:
    """Like `setattr`, but also for a class of a C extension."""
    if not (isinstance(owner, type) and owner.__flags__ & IMMUTABLE):
        setattr(owner, name, value)
    elif name.startswith("__") and slots_can_be_replaced():
        _flags_of(owner).value &= ~IMMUTABLE
        try:
            setattr(owner, name, value)
        finally:
            _flags_of(owner).value |= IMMUTABLE
    else:
        _methods_can_be_replaced()
        _update(owner, {name: value})


def _flags_of(kind: type) -> ctypes.c_ulong:
    return ctypes.c_ulong.from_address(id(kind) + FLAGS_OFFSET)


@assumption("the flags of a class that is written in C", otherwise="simulated programs cannot use psycopg2")
def slots_can_be_replaced() -> bool:
    return all(_flags_of(kind).value == kind.__flags__ for kind in (date, int, dict, Exception))


@assumption(
    "the dictionary of a class that is written in C",
    refuses="a simulation",
    otherwise="its code would get real dates and locks",
)
def _methods_can_be_replaced() -> bool:
    day = date.min  # freezegun replaces the name `date` with a class that is written in Python.
    kind = type(day).__mro__[-2]
    before = day.ctime()
    with _replacing(kind, {"ctime": vars(kind)["isoformat"]}):
        during = day.ctime()
    return (during, day.ctime()) == (day.isoformat(), before)
