"""Reports the real paths at which a program looks, because `os.stat` has no audit event."""

from collections.abc import Callable
from typing import Any, Final

observers: Final[list[Callable[[str, tuple[Any, ...]], None]]] = []
"""Each is called like an audit hook."""


def report(event: str, args: tuple[Any, ...]) -> None:
    for observe in observers:
        observe(event, args)
