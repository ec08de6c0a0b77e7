"""Reads the parameters of users' functions in the same way on every Python.

From Python 3.14 on, an annotation may name a class that is defined later, or imported only for type
checkers. `inspect.signature` evaluates annotations, and raises `NameError` for such a function.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from types import FunctionType
from typing import Any, Final

_FORWARDREF: Final = 3  # The documented value of `annotationlib.Format.FORWARDREF`.
_WITHOUT_NAME_ERRORS: Final[dict[str, Any]] = (
    {"annotation_format": _FORWARDREF} if "__annotate__" in dir(FunctionType) else {}
)


def signature_of(function: Callable[..., object], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Like `inspect.signature`, but an undefined name in an annotation becomes a `ForwardRef`."""
    return inspect.signature(function, follow_wrapped=follow_wrapped, **_WITHOUT_NAME_ERRORS)
