"""Keeps the code objects of the modules that programs import anew at each start.

Loading their bytecode takes a quarter of Django's start, and compiling them far more if Python may
write no bytecode. A code object is immutable, and is reused only for the same source, so one run
cannot affect the next through it.
"""

from collections.abc import Callable
from importlib.machinery import SourceFileLoader
from types import CodeType
from typing import Any, Final

_compiled: Final[dict[str, tuple[bytes, CodeType]]] = {}  # by path, each with its source


def _get_code(real: Callable[..., CodeType], loader: SourceFileLoader, fullname: str) -> CodeType:
    if type(loader) is not SourceFileLoader:  # A subclass may rewrite the code.
        return real(loader, fullname)
    source = loader.get_data(path := loader.get_filename(fullname))
    if path not in _compiled or _compiled[path][0] != source:
        _compiled[path] = source, real(loader, fullname)
    return _compiled[path][1]


OF_LOADERS: Final[dict[str, Callable[..., Any]]] = {
    "importlib.machinery:SourceFileLoader.get_code": _get_code
}
