"""Reads the parameters of users' functions.

An annotation may name a class that is defined later, or imported only for type checkers.
`inspect.signature` evaluates annotations, and raises `NameError` for such a function.
"""

import inspect
from annotationlib import Format
from collections.abc import Callable


def signature_of(function: Callable[..., object], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Like `inspect.signature`, but an undefined name in an annotation becomes a `ForwardRef`."""
    return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)
